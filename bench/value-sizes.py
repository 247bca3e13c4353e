#!/usr/bin/env python3
"""Compares the database size and the bytes written of etcd binaries, for values from 100 bytes to 1 MB.

Each binary gets the same puts at the same rate. Sizes are reported after the puts, after a defragmentation, and after a
random half of the keys has been overwritten, compacted and defragmented. Ratios are relative to the first binary.
"""

import argparse
import base64
import http.client
import json
import random
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

SIZES = [100, 500, 1_000, 2_100, 4_200, 6_200, 9_000, 12_400, 17_000, 33_000, 64_000, 250_000, 1_000_000]
TXN_BYTES = 256 << 10
TXN_OPS_MAX = 128
START_SECONDS = 30


class Figures(NamedTuple):
    written: int
    defragmented: int
    compacted: int
    device_bytes: int


def free_port() -> int:
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return int(listener.getsockname()[1])


def call(port: int, path: str, body: object) -> Any:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=120)
    try:
        connection.request("POST", f"/v3/{path}", json.dumps(body))
        response = connection.getresponse()
        text = response.read()
    finally:
        connection.close()
    if response.status != 200:
        raise OSError(f"{path}: {text!r}")
    return json.loads(text)


@contextmanager
def member(binary: str, scratch: str) -> Iterator[tuple[int, int]]:
    """Starts a member, and yields its client port and process id."""
    port = free_port()
    url = f"http://127.0.0.1:{port}"
    with tempfile.TemporaryDirectory(dir=scratch) as directory:
        flags = [f"--data-dir={directory}", f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
        flags += [f"--listen-peer-urls=http://127.0.0.1:{free_port()}", "--log-level=error"]
        process = subprocess.Popen([binary, *flags])
        try:
            deadline = time.monotonic() + START_SECONDS
            while True:
                try:
                    call(port, "kv/range", {"key": "YQ=="})
                    break
                except OSError:
                    if process.poll() is not None or time.monotonic() > deadline:
                        raise
                    time.sleep(0.05)
            yield port, process.pid
        finally:
            process.kill()
            process.wait()


def put(port: int, keys: Iterable[int], size: int, bytes_per_second: float) -> int:
    """Returns the last revision."""
    value = base64.b64encode(b"v" * size).decode()
    names = [base64.b64encode(f"/registry/pods/default/{key:08}".encode()).decode() for key in keys]
    batch = max(1, min(TXN_OPS_MAX, TXN_BYTES // size))
    began, revision = time.monotonic(), 0
    for first in range(0, len(names), batch):
        time.sleep(max(0, began + first * size / bytes_per_second - time.monotonic()))
        ops = [{"request_put": {"key": name, "value": value}} for name in names[first : first + batch]]
        revision = int(call(port, "kv/txn", {"success": ops})["header"]["revision"])
    return revision


def database_size(port: int) -> int:
    # Both servers write to the database file in batches.
    time.sleep(0.5)
    return int(call(port, "maintenance/status", {})["dbSize"])


def device_bytes(pid: int) -> int:
    fields = dict(line.split(": ") for line in Path(f"/proc/{pid}/io").read_text().splitlines())
    return int(fields["write_bytes"])


def measure(binary: str, size: int, options: argparse.Namespace) -> Figures:
    count, rate = options.megabytes * 1_000_000 // (size + 100), options.rate * 1e6
    with member(binary, options.scratch) as (port, pid):
        before = device_bytes(pid)
        put(port, range(count), size, rate)
        written = database_size(port)
        device = device_bytes(pid) - before
        call(port, "maintenance/defragment", {})
        defragmented = database_size(port)
        revision = put(port, random.Random(size).sample(range(count), count // 2), size, rate)
        call(port, "kv/compaction", {"revision": revision, "physical": True})
        call(port, "maintenance/defragment", {})
        return Figures(written, defragmented, database_size(port), device)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("scratch", help="directory for the data")
    parser.add_argument("etcd", nargs="+", help="binaries, of which the first is the reference")
    parser.add_argument("--megabytes", type=int, default=40, help="size of the data")
    parser.add_argument("--rate", type=float, default=10, help="megabytes of values per second")
    parser.add_argument("--sizes", type=int, nargs="+", default=SIZES, help="sizes of values in bytes")
    options = parser.parse_args()
    print(f"{'value':>8} {'written':>15} {'defragmented':>15} {'compacted':>15} {'device':>15}")
    for size in options.sizes:
        reference = None
        for binary in options.etcd:
            figures = measure(binary, size, options)
            reference = reference or figures
            cells = [f"{own / 1e6:6.1f} MB {own / other:5.2f}" for own, other in zip(figures, reference, strict=True)]
            print(f"{size:8}", *cells, binary, flush=True)


if __name__ == "__main__":
    main()
