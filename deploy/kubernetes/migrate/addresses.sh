# shellcheck shell=sh
# Arithmetic with IPv4 ranges.

# Functions for awk. A range is a CIDR or an address.
readonly RANGES='
function size(range,  part) { return split(range, part, "/") > 1 ? 2 ^ (32 - part[2]) : 1 }
function first(range,  part, number) {
    split(range, part, "[./]")
    number = ((part[1] * 256 + part[2]) * 256 + part[3]) * 256 + part[4]
    return number - number % size(range)
}
function is_ipv4(range) { return range ~ /^[0-9]+\.[0-9]+\.[0-9]+\.[0-9]+(\/[0-9]+)?$/ }
function covers(a, b) { return is_ipv4(a) && is_ipv4(b) && first(a) <= first(b) && first(b) + size(b) <= first(a) + size(a) }
function overlaps(a, b) { return covers(a, b) || covers(b, a) }
'

# ipv4_of LIST: prints the first IPv4 range of a list with commas.
ipv4_of() { echo "$1" | tr , '\n' | awk "$RANGES"' is_ipv4($1) { print $1; exit }'; }

# user_of RANGE: prints the first line of the input that begins with an overlapping range.
user_of() { awk -v range="$1" "$RANGES"' !found && overlaps(range, $1) { print; found = 1 }'; }

# free_range USED: prints a private range that overlaps no line of USED.
free_range() {
    for bits in 12 16; do
        for second in 32 64 48 80 112 128 144 160 176 192 208 224; do
            if [ -z "$(echo "$1" | user_of "10.$second.0.0/$bits")" ]; then echo "10.$second.0.0/$bits" && return; fi
        done
    done
}

# Prints a unique local IPv6 range (RFC 4193).
random_ipv6_range() { od -An -N5 -tx1 /dev/urandom | awk '{ print "fd" $1 ":" $2 $3 ":" $4 $5 "::/48" }'; }
