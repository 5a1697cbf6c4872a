"""Generates continuous traffic and measures interruptions. Runs in the network namespace of a Pod.

serve PORT
    Returns all data that it receives by TCP.
send FILE PROBE...
    Sends until SIGTERM, then writes the results of each probe to FILE, as JSON. Creates FILE.ready when each probe,
    except those of type denied, has received a reply. The probes are:
        ping=ADDRESS           an ICMP echo request every 20 ms
        stream=ADDRESS:PORT    a single TCP connection, with 4 bytes every 20 ms
        connect=ADDRESS:PORT   a new TCP connection every 50 ms; it fails after half a second
        denied=ADDRESS:PORT    a new TCP connection every 10 ms, which a policy must deny
"""

import json
import os
import pathlib
import select
import signal
import socket
import struct
import sys
import threading
import time

INTERVAL = {"ping": 0.02, "stream": 0.02, "connect": 0.05, "denied": 0.01}
CONNECT_TIMEOUT = 0.5
ended = threading.Event()


class Probe:
    """Counts messages and replies, and measures the longest time without a reply."""

    def __init__(self, kind, target):
        self.kind, self.target = kind, target
        # Messages before number `first` do not count.
        self.first = self.sent = self.answered = 0
        self.longest = 0.0
        self.last = None
        self.error = None

    def start(self):
        """Resets the counters. The reply to a message may arrive before its sender has counted it."""
        self.first, self.answered, self.longest, self.error = self.sent + 1, 0, 0.0, None

    def reply(self, number):
        """Records the reply to a message."""
        now = time.monotonic()
        if self.last is not None:
            self.longest = max(self.longest, now - self.last)
        self.last = now
        if number >= self.first:
            self.answered += 1

    def stop(self, at):
        """Ends the measurement at this time."""
        if self.last is not None:
            self.longest = max(self.longest, at - self.last)

    def figures(self):
        return {"kind": self.kind, "target": self.target, "sent": self.sent - self.first, "answered": self.answered,
                "longest_pause_s": round(self.longest, 3), "error": self.error}

    def endpoint(self):
        address, port = self.target.rsplit(":", 1)
        return address.strip("[]"), int(port)

    def ticks(self):
        """Yields whenever a message is due. Skips messages that are overdue."""
        due = time.monotonic()
        while not ended.is_set():
            yield
            due = max(due + INTERVAL[self.kind], time.monotonic())
            ended.wait(due - time.monotonic())


def checksum(data):
    total = sum(struct.unpack(f"!{len(data) // 2}H", data))
    total = (total >> 16) + (total & 0xFFFF)
    return ~(total + (total >> 16)) & 0xFFFF


def ping(probe):
    """Sends ICMP echo requests. After the last one, waits another second for replies. Missing replies count as lost."""
    sock = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP)
    sock.settimeout(0.2)
    # Each raw socket receives all replies. The identifier shows which belong to this probe.
    identity = (os.getpid() ^ (id(probe) >> 4)) & 0xFFFF
    seen = set()

    def listen():
        end = None
        while end is None or time.monotonic() < end:
            if ended.is_set() and end is None:
                end = time.monotonic() + 1
            try:
                packet, peer = sock.recvfrom(2000)
            except OSError:
                continue
            body = packet[(packet[0] & 15) * 4:]
            kind, _, _, about, _, number = struct.unpack("!BBHHHI", body[:12])
            if kind == 0 and about == identity and peer[0] == probe.target and number not in seen:
                seen.add(number)
                probe.reply(number)

    listener = threading.Thread(target=listen)
    listener.start()
    for _ in probe.ticks():
        body = struct.pack("!BBHHHI", 8, 0, 0, identity, probe.sent & 0xFFFF, probe.sent)
        body = body[:2] + struct.pack("!H", checksum(body)) + body[4:]
        try:
            sock.sendto(body, (probe.target, 0))
        except OSError as error:
            probe.error = str(error)
        probe.sent += 1
    listener.join()


def stream(probe):
    """Sends on a single TCP connection. TCP retransmits lost data, so all of it returns unless the connection breaks."""
    for _ in probe.ticks():
        try:
            sock = socket.create_connection(probe.endpoint(), timeout=1)
            break
        except OSError:
            continue
    else:
        return
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def listen():
        size = 0
        try:
            while data := sock.recv(1000):
                for number in range(size // 4, (size + len(data)) // 4):
                    probe.reply(number)
                size += len(data)
            probe.error = probe.error or (None if ended.is_set() else "closed by the other end")
        except OSError as error:
            probe.error = str(error)

    sock.settimeout(None)
    listener = threading.Thread(target=listen)
    listener.start()
    for _ in probe.ticks():
        if probe.error:
            break
        try:
            sock.sendall(b"weft")
            probe.sent += 1
        except OSError as error:
            probe.error = str(error)
    # Wait for data that is still in transit.
    end = time.monotonic() + 2
    while probe.answered < probe.sent - probe.first and not probe.error and time.monotonic() < end:
        time.sleep(0.01)
    try:
        sock.shutdown(socket.SHUT_RDWR)
    except OSError:
        pass  # The connection is already broken.
    listener.join()


def connect(probe):
    for _ in probe.ticks():
        number = probe.sent
        probe.sent += 1
        try:
            with socket.create_connection(probe.endpoint(), timeout=CONNECT_TIMEOUT) as sock:
                # The connection is closed by a reset, so that its port can be used again at once.
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                probe.reply(number)
        except OSError as error:
            probe.error = str(error)


def denied(probe):
    """Tries many connections at the same time, because each one waits for its timeout."""
    waiting = []
    for _ in probe.ticks():
        sock = socket.socket(socket.AF_INET6 if ":" in probe.endpoint()[0] else socket.AF_INET)
        sock.setblocking(False)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        sock.connect_ex(probe.endpoint())
        probe.sent += 1
        waiting.append((time.monotonic(), sock))
        poller = select.poll()
        for _, one in waiting:
            poller.register(one, select.POLLOUT)
        ready = {number for number, _ in poller.poll(0)}
        left = []
        for begun, one in waiting:
            if one.fileno() in ready and one.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) == 0:
                probe.reply(probe.sent)
                one.close()
            elif one.fileno() in ready or time.monotonic() - begun > CONNECT_TIMEOUT:
                one.close()
            else:
                left.append((begun, one))
        waiting = left


def send(file, probes):
    signal.signal(signal.SIGTERM, lambda *_: ended.set())
    found = [Probe(*probe.split("=", 1)) for probe in probes]
    run = {"ping": ping, "stream": stream, "connect": connect, "denied": denied}
    threads = [threading.Thread(target=run[probe.kind], args=(probe,)) for probe in found]
    for thread in threads:
        thread.start()
    ready = False
    while not ended.wait(0.05):
        if not ready and all(probe.answered or probe.kind == "denied" for probe in found):
            for probe in found:
                if probe.kind != "denied":
                    probe.start()
            pathlib.Path(file + ".ready").touch()
            ready = True
    now = time.monotonic()
    for thread in threads:
        thread.join()
    for probe in found:
        probe.stop(now)
    pathlib.Path(file).write_text(json.dumps([probe.figures() for probe in found]), encoding="utf-8")


def serve(port):
    def echo(connection):
        try:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := connection.recv(1000):
                connection.sendall(data)
        except OSError:
            pass  # The client has closed the connection.
        finally:
            connection.close()

    family = {"family": socket.AF_INET6, "dualstack_ipv6": True} if socket.has_dualstack_ipv6() else {}
    with socket.create_server(("", port), backlog=1000, **family) as listener:
        while True:
            connection, _ = listener.accept()
            threading.Thread(target=echo, args=(connection,), daemon=True).start()


if __name__ == "__main__":
    if sys.argv[1] == "serve":
        serve(int(sys.argv[2]))
    else:
        send(sys.argv[2], sys.argv[3:])
