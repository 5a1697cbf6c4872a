# shellcheck shell=bash
# shellcheck disable=SC2154 # scripts/package sets $from, $arch, $out, and the temporary directories $all and $work.
# The formats of scripts/package. `scripts/install` decides which files belong to Weft and where they are.

readonly SUMMARY='encrypted mesh network for containers'
# Each line begins with a space, as in a Debian control file.
readonly DESCRIPTION=' Weft connects the containers of many hosts as if they were on one Ethernet
 switch, and by default encrypts all traffic between the hosts. Each host needs
 a shared secret and the address of one other host, and nothing else.'

# The oldest nft whose syntax Weft uses.
readonly NFT_VERSION=0.9.8

# machine ARCH: prints the name of Debian's architecture ARCH in the kernel, in Rust and in rpm.
machine() {
    case $1 in
    amd64) say x86_64 ;;
    arm64) say aarch64 ;;
    *) return 1 ;;
    esac
}

version() { sed -n 's/^version = "\(.*\)"/\1/p' "$WEFT_REPO/Cargo.toml"; }

# package_version: prints the version for package managers. Builds before a release are older than the release, and
# contain the date of their commit, so that a newer one replaces them.
package_version() {
    if git -C "$WEFT_REPO" describe --exact-match --match "v$(version)" >/dev/null 2>&1; then
        version
    else
        say "$(version)~$(date --utc --date="@$SOURCE_DATE_EPOCH" +%Y%m%d%H%M%S)"
    fi
}

# copyright: prints the licences of Weft and, if `scripts/package` built the programs, of the libraries in them.
copyright() {
    cat -- "$WEFT_REPO/LICENSE"
    if [[ -e $from/licences ]]; then printf '\n----\n\n' && cat -- "$from/licences"; fi
}

# stage: installs Weft into $work/root, as both packages contain it.
stage() {
    [[ ! -d $work/root ]] || return 0
    local -x WEFT_RUNNER=
    if [[ $arch != "$(dpkg --print-architecture)" ]]; then
        # The program itself prints its man pages and completions.
        WEFT_RUNNER=qemu-$(machine "$arch")-static
    fi
    "$WEFT_REPO/scripts/install" --from "$from" --prefix /usr --destdir "$work/root" >/dev/null
    copyright >"$work/root/usr/share/doc/weft/copyright"
    gzip -9n "$work"/root/usr/share/man/man1/*
}

# finish FILE: sets the date of a finished package, and prints its size and name.
finish() {
    touch --date="@$SOURCE_DATE_EPOCH" -- "$1"
    say "$(du -h --apparent-size -- "$1")"
    made+=("${1##*/}")
}

# write_checksums: lists the files of this run, for `sha256sum --check`.
write_checksums() {
    (cd "$out" && sha256sum -- "${made[@]}") >"$out/SHA256SUMS"
    finish "$out/SHA256SUMS"
}

make_deb() {
    local file root=$work/deb
    file=$out/weft_$(version)_$arch.deb
    stage
    cp -a -- "$work/root" "$root"
    # Debian's zsh looks here.
    mv -- "$root/usr/share/zsh/site-functions" "$root/usr/share/zsh/vendor-completions"
    install -D -m 0755 -t "$root/DEBIAN" -- "$WEFT_REPO"/deploy/package/{postinst,prerm,postrm}
    printf '/etc/weft/weft.toml\n' >"$root/DEBIAN/conffiles"
    (cd "$root" && find usr -type f -print0 | sort -z | xargs -0 md5sum) >"$root/DEBIAN/md5sums"
    cat >"$root/DEBIAN/control" <<TEXT
Package: weft
Version: $(package_version)
Architecture: $arch
Maintainer: The Weft developers
Installed-Size: $(du -sk --apparent-size --exclude=DEBIAN -- "$root" | cut -f1)
Depends: nftables (>= $NFT_VERSION)
Section: net
Priority: optional
Description: $SUMMARY
$DESCRIPTION
TEXT
    dpkg-deb --root-owner-group --threads-max=1 --build "$root" "$file" >/dev/null
    finish "$file"
}

make_rpm() {
    local file spec=$work/weft.spec package=$WEFT_REPO/deploy/package
    file=$out/weft-$(version)-1.$(machine "$arch").rpm
    stage
    cat >"$spec" <<TEXT
Name: weft
Version: $(package_version)
Release: 1
Summary: $SUMMARY
License: Apache-2.0
Requires: nftables >= $NFT_VERSION
AutoReqProv: no
%description
$DESCRIPTION
%install
cp -a -- $work/root/. %{buildroot}
%post -f $package/postinst
%preun -f $package/prerm
%postun -f $package/postrm
%files
%defattr(-,root,root)
%dir %attr(0700,root,root) /etc/weft
%config(noreplace) /etc/weft/weft.toml
%dir /usr/share/doc/weft
$(cd "$work/root" && find usr ! -type d -printf '/%p\n' | sort)
TEXT
    rpmbuild -bb --quiet --target "$(machine "$arch")" \
        --define "_topdir $work/rpm" --define "_rpmdir $out" --define "_build_name_fmt ${file##*/}" \
        --define '__os_install_post %{nil}' --define '_binary_payload w6.xzdio' --define '_buildhost weft' \
        --define 'use_source_date_epoch_as_buildtime 1' --define 'clamp_mtime_to_source_date_epoch 1' "$spec" >/dev/null
    finish "$file"
}

# make_tar: makes an archive of the programs and of those files of this repository that `scripts/install` needs.
make_tar() {
    local name
    name=weft-$(version)-linux-$arch
    install -D -m 0755 -t "$work/$name/bin" -- "$from"/{weft,weft-net,weft-ipam}
    copyright >"$work/$name/LICENSE"
    (cd "$WEFT_REPO" && cp --parents -r -- scripts/install scripts/lib/common.sh deploy/systemd docs/reference/weft.toml "$work/$name")
    tar --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner --mode=go-w -C "$work" -c "$name" |
        gzip -n >"$out/$name.tar.gz"
    finish "$out/$name.tar.gz"
}

# make_chart: packs the chart as Helm does, with its links resolved, but with the same bytes in each run.
make_chart() {
    local file
    file=$out/weft-$(version).tgz
    (cd "$WEFT_REPO/deploy/helm" && find -L weft -type f -print0 | LC_ALL=C sort -z |
        tar --dereference --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner --mode=644 --null -T - -c) | gzip -n >"$file"
    finish "$file"
}

# make_image: builds deploy/Dockerfile. Its only layer contains the programs, two versions of nft, and a shell.
make_image() {
    mkdir "$work/image"
    copyright >"$work/LICENSE"
    "$WEFT_REPO/scripts/lib/newer-nft" "$work/usr" "$arch"
    install -D -t "$work/usr/local/bin" "$from"/{weft,weft-net,weft-ipam}
    # With this variant, the mmdebstrap of Debian 12 runs no --customize-hook.
    # shellcheck disable=SC2016 # The shell of the hook expands $1, the new root directory.
    mmdebstrap --quiet --variant=extract --architectures="$arch" --include=nftables,netbase,busybox-static \
        --dpkgopt='path-exclude=/usr/share/*' --dpkgopt='path-exclude=/usr/lib/*/gconv/*' \
        --extract-hook="copy-in $work/LICENSE /" --extract-hook="sync-in $work/usr /usr" \
        --extract-hook='for applet in sh cat ls sleep; do ln -s busybox "$1/bin/$applet"; done' \
        bookworm "$work/image/root.tar"
    tar -tf "$work/image/root.tar" ./usr/local/bin/weft ./usr/sbin/nft-newer ./bin/sh >/dev/null
    private_podman build --quiet --timestamp "$SOURCE_DATE_EPOCH" --arch "$arch" --tag "weft-$arch" \
        --file "$WEFT_REPO/deploy/Dockerfile" "$work/image" >/dev/null
}

# private_podman ARGUMENT...: runs Podman with a storage that ends with this script.
private_podman() { podman --root "$all/podman" --runroot "$all/podman-run" --storage-driver vfs "$@"; }

# save_image ARCH...: writes the images of these architectures to one archive. Several get an index, from which each
# node takes its own.
save_image() {
    local file image one
    file=$out/weft-$(version).oci.tar image=weft:$(version)
    if (($# == 1)); then
        file=$out/weft-$(version)-$1.oci.tar
        private_podman push --quiet "weft-$1" "oci:$all/oci:$image"
    else
        private_podman manifest create "$image" >/dev/null
        for one; do private_podman manifest add "$image" "containers-storage:localhost/weft-$one" >/dev/null; done
        private_podman manifest push --quiet --all --format oci "$image" "oci:$all/oci:$image"
    fi
    tar --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner -C "$all/oci" -cf "$file" .
    finish "$file"
}
