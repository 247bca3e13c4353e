#!/usr/bin/env python3
"""Measures how far a standby lags, and how long its promotion takes.

    bench/standby.py BINARIES LOAD_GENERATOR SCRATCH [--megabytes 1000] [--rate 1000] [--seconds 60]

A member is filled with values of 1 kB. A backup and a standby follow it through a directory, both with their defaults.
The lag is the age of the oldest revision that the standby lacks, sampled while keys are updated and, once, compacted.
Then the member is killed. The promotion is timed from the start of the command until the new member acknowledges a write.
SCRATCH needs four times the size of the database.
"""

import argparse
import contextlib
import json
import socket
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

PATIENCE = 900
SAMPLE_SECONDS = 0.25


class Site:
    """The processes of one run, which end with it."""

    def __init__(self, options: argparse.Namespace, scratch: str, stack: contextlib.ExitStack) -> None:
        self.options, self.scratch, self.stack = options, scratch, stack
        with socket.create_server(("127.0.0.1", 0)) as client, socket.create_server(("127.0.0.1", 0)) as peer:
            self.client, self.peer = (f"http://127.0.0.1:{port.getsockname()[1]}" for port in (client, peer))
        self.etcdctl = [str(options.binaries.resolve() / "etcdctl"), f"--endpoints={self.client}"]

    def start(self, *command: str) -> subprocess.Popen[bytes]:
        process = subprocess.Popen(command, cwd=self.scratch, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        self.stack.callback(process.wait)
        self.stack.callback(process.kill)
        return process

    def start_member(self, data_dir: str) -> subprocess.Popen[bytes]:
        return self.start(str(self.options.binaries.resolve() / "etcd"), f"--data-dir={data_dir}",
                          "--quota-backend-bytes=8589934592", f"--listen-client-urls={self.client}",
                          f"--advertise-client-urls={self.client}", f"--listen-peer-urls={self.peer}")

    def start_load(self, *arguments: str) -> subprocess.Popen[bytes]:
        return self.start(str(self.options.load_generator.resolve()), *arguments, f"--endpoints={self.client}",
                          "--warmup=0", "--val-size=1000", f"--key-space-size={self.options.megabytes * 900}")

    def ctl(self, *arguments: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        result = subprocess.run([*self.etcdctl, *arguments], cwd=self.scratch, capture_output=True, text=True, check=False)
        assert result.returncode == 0 or not check, result.stderr
        return result

    def write(self) -> bool:
        return self.ctl("put", "probe", "value", "--command-timeout=200ms", check=False).returncode == 0

    def source_revision(self) -> int:
        return int(json.loads(self.ctl("get", "probe", "-w", "json").stdout)["header"]["revision"])

    def standby_revision(self) -> int:
        status = self.ctl("standby", "status", "--dir=standby", "-w", "json", check=False).stdout
        return int(json.loads(status or "{}").get("revision") or 0)


def wait_until(what: str, holds: Callable[[], bool], pause: float = SAMPLE_SECONDS) -> None:
    deadline = time.monotonic() + PATIENCE
    while not holds():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(pause)


def measure_lag(site: Site) -> None:
    seconds = site.options.seconds
    seen = [(time.monotonic(), site.source_revision())]
    load = site.start_load("put", f"--rate={site.options.rate}", f"--duration={seconds}", "--clients=64")
    lags: list[float] = []
    is_compacted = False
    while load.poll() is None:
        seen.append((time.monotonic(), site.source_revision()))
        reached = site.standby_revision()
        # The last sample that the standby has reached precedes the first write that it lacks, so this errs upwards.
        lags.append(time.monotonic() - max(at for at, revision in seen if revision <= reached))
        if not is_compacted and seen[-1][0] - seen[0][0] > seconds / 2:
            site.ctl("compact", str(seen[len(seen) // 2][1]))
            is_compacted = True
        time.sleep(SAMPLE_SECONDS)
    assert load.returncode == 0, "the load generator failed"
    rate = (seen[-1][1] - seen[0][1]) / (seen[-1][0] - seen[0][0])
    print(f"lag at {rate:.0f} updates/s: median {statistics.median(lags):.1f} s, maximum {max(lags):.1f} s", flush=True)


def measure_promotion(site: Site) -> None:
    size, began = Path(site.scratch, "standby/db").stat().st_size, time.monotonic()
    site.ctl("standby", "promote", "--dir=standby", "--data-dir=promoted", "--yes")
    promoted = time.monotonic() - began
    site.start_member("promoted")
    wait_until("the promoted member accepts a write", site.write, pause=0.01)
    print(f"promoting {size / 1e6:.0f} MB: {promoted:.1f} s, first write after {time.monotonic() - began:.1f} s")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for name in ("binaries", "load_generator", "scratch"):
        parser.add_argument(name, type=Path)
    parser.add_argument("--megabytes", type=int, default=1000)
    parser.add_argument("--rate", type=int, default=1000)
    parser.add_argument("--seconds", type=int, default=60)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=options.scratch) as scratch, contextlib.ExitStack() as stack:
        site = Site(options, scratch, stack)
        member = site.start_member("source")
        wait_until("the member accepts a write", site.write)
        assert site.start_load("fill", f"--total={options.megabytes * 9}").wait() == 0, "the load generator failed"
        site.start(*site.etcdctl, "backup", "repository")
        site.start(*site.etcdctl, "standby", "follow", "repository", "--dir=standby")
        wait_until("the standby has its first copy", lambda: site.standby_revision() == site.source_revision())
        measure_lag(site)
        wait_until("the standby has caught up", lambda: site.standby_revision() == site.source_revision())
        expected = site.ctl("get", "", "--from-key", "--count-only", "-w", "fields").stdout.splitlines()[-1]
        member.kill()
        member.wait()
        measure_promotion(site)
        found = site.ctl("get", "", "--from-key", "--count-only", "-w", "fields").stdout.splitlines()[-1]
        assert found == expected, f"the new cluster has {found}, not {expected}"


if __name__ == "__main__":
    main()
