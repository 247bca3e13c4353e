#!/usr/bin/env python3
"""Measures what a restore needs for a long history, and what recording leases and hashes costs the source.

    bench/backup-cost.py BINARIES history [--mib 200] [--factor 10]
    bench/backup-cost.py BINARIES leases [--leases 100000] [--seconds 120]

`--server FILE` selects another `etcd` as the source, such as upstream's. $TMPDIR needs space for twice the history.
"""

import argparse
import base64
import contextlib
import http.client
import json
import os
import runpy
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

SHARED = runpy.run_path(str(Path(__file__).with_name("large-store.py")))
free_url, wait_until, report = SHARED["free_url"], SHARED["wait_until"], SHARED["report"]

MIB = 1 << 20
VALUE_BYTES = 16 << 10
CONNECTIONS = 64
PUT_PAUSE_S = 0.02
SAMPLE_PAUSE_S = 0.02


@contextlib.contextmanager
def running(command: Sequence[str | Path], log: Path) -> Iterator[subprocess.Popen[bytes]]:
    with log.open("ab") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
        try:
            yield process
        finally:
            process.terminate()


def encoded(data: bytes) -> str:
    return base64.b64encode(data).decode()


class Source:
    """One member, and a repository for its backup."""

    def __init__(self, options: argparse.Namespace, scratch: Path) -> None:
        self.scratch, self.url, self.repository = scratch, free_url(), scratch / "repository"
        self.etcdctl: list[str | Path] = [options.binaries / "etcdctl", f"--endpoints={self.url}"]
        self.server: list[str | Path] = [
            options.server or options.binaries / "etcd",
            f"--data-dir={scratch / 'source'}",
            f"--listen-client-urls={self.url}",
            f"--advertise-client-urls={self.url}",
            f"--listen-peer-urls={free_url()}",
            f"--quota-backend-bytes={8 << 30}",
        ]
        address = self.url.removeprefix("http://")
        self.connections = [http.client.HTTPConnection(address) for _ in range(CONNECTIONS)]

    def is_ready(self) -> bool:
        return subprocess.run([*self.etcdctl, "get", "x"], capture_output=True, check=False).returncode == 0

    def post(self, path: str, bodies: Sequence[dict[str, Any]]) -> dict[str, Any]:
        """Sends the requests concurrently, and returns the last response."""
        answer = b"{}"
        for start in range(0, len(bodies), CONNECTIONS):
            batch = list(zip(self.connections, bodies[start : start + CONNECTIONS], strict=False))
            for connection, body in batch:
                connection.request("POST", f"/v3/{path}", json.dumps(body).encode())
            for connection, _ in batch:
                response = connection.getresponse()
                answer = response.read()
                if response.status != http.HTTPStatus.OK:
                    raise RuntimeError(f"{path}: {answer!r}")
        return dict(json.loads(answer))

    def save(self) -> None:
        subprocess.run([*self.etcdctl, "backup", self.repository, "--once"], capture_output=True, check=True)


def proc_status_bytes(pid: int, field: str) -> int:
    """0 once the process has exited."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return sum(int(line.split()[1]) << 10 for line in lines if line.startswith(f"{field}:"))


def measure_restore(source: Source, name: str, *flags: str) -> None:
    data_dir = source.scratch / name.replace(" ", "-")
    database = data_dir / "member/snap/db"
    command = [*source.etcdctl, "backup", "restore", source.repository, f"--data-dir={data_dir}", *flags]
    start, heap, resident, disk = time.monotonic(), 0, 0, 0
    with running(command, source.scratch / "restore.log") as restore:
        while restore.poll() is None:
            heap = max(heap, proc_status_bytes(restore.pid, "RssAnon"))
            resident = max(resident, proc_status_bytes(restore.pid, "VmHWM"))
            disk = max(disk, database.stat().st_size if database.exists() else 0)
            time.sleep(SAMPLE_PAUSE_S)
    if restore.returncode != 0:
        raise RuntimeError((source.scratch / "restore.log").read_text())
    report(
        name,
        f"{time.monotonic() - start:.1f} s; peak heap {heap // MIB} MiB, resident {resident // MIB} MiB, "
        f"file {disk // MIB} MiB; final file {database.stat().st_size // MIB} MiB",
    )
    database.unlink()


def history(source: Source, options: argparse.Namespace) -> None:
    value = encoded(os.urandom(VALUE_BYTES))
    puts = [{"key": encoded(b"%09d" % key), "value": value} for key in range(options.mib * MIB // VALUE_BYTES)]
    quarter = len(puts) // 4 + 1
    source.post("kv/put", puts)
    source.save()
    for round_number in range(1, options.factor + 1):
        for start in range(0, len(puts), quarter):
            revision = source.post("kv/put", puts[start : start + quarter])["header"]["revision"]
            source.save()
            source.post("kv/compaction", [{"revision": int(revision) - CONNECTIONS, "physical": True}])
        if round_number in (1, options.factor):
            source.save()
            size = int(source.post("maintenance/status", [{}])["dbSize"])
            report("database of the source", f"{size // MIB} MiB")
            measure_restore(source, f"history of {round_number} x")
    measure_restore(source, "the same without compaction", "--keep-history")


def cpu_seconds(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def measure_load(source: Source, pid: int, name: str, seconds: float) -> None:
    start, cpu, latencies = time.monotonic(), cpu_seconds(pid), []
    while time.monotonic() < start + seconds:
        sent = time.monotonic()
        source.post("kv/put", [{"key": encoded(b"probe")}])
        latencies.append((time.monotonic() - sent) * 1000)
        time.sleep(PUT_PAUSE_S)
    latencies.sort()
    share = 100 * (cpu_seconds(pid) - cpu) / (time.monotonic() - start)
    median, tail = latencies[len(latencies) // 2], latencies[len(latencies) * 99 // 100]
    report(name, f"member {share:.1f} % of a core; put p50 {median:.1f} ms, p99 {tail:.1f} ms")


def leases(source: Source, options: argparse.Namespace, pid: int) -> None:
    source.post("lease/grant", [{"TTL": 86_400}] * options.leases)
    source.save()
    measure_load(source, pid, "without a backup", options.seconds / 2)
    # This is the most expensive time: a new process requests every TTL. The window includes two listings and hashes.
    command = [*source.etcdctl, "backup", source.repository, f"--hash-every={options.seconds // 2}s"]
    with running(command, source.scratch / "backup.log") as backup:
        measure_load(source, pid, "with a backup that has just started", options.seconds)
        report("heap of the backup", f"{proc_status_bytes(backup.pid, 'RssAnon') // MIB} MiB")
    sizes = [file.stat().st_size for file in source.repository.glob("*/state-*")]
    report("state files", f"{len(sizes)}, together {sum(sizes) / MIB:.1f} MiB")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binaries", type=Path)
    parser.add_argument("measurement", choices=["history", "leases"])
    parser.add_argument("--server", type=Path)
    parser.add_argument("--mib", type=int, default=200)
    parser.add_argument("--factor", type=int, default=10)
    parser.add_argument("--leases", type=int, default=100_000)
    parser.add_argument("--seconds", type=int, default=120)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as scratch:
        source = Source(options, Path(scratch))
        with running(source.server, source.scratch / "etcd.log") as member:
            wait_until("the member serves reads", lambda: member.poll() is not None or source.is_ready())
            if member.returncode is not None:
                raise RuntimeError((source.scratch / "etcd.log").read_text())
            if options.measurement == "history":
                history(source, options)
            else:
                leases(source, options, member.pid)


if __name__ == "__main__":
    main()
