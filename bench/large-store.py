#!/usr/bin/env python3
"""Measures one member with a store that is larger than its memory.

    bench/large-store.py BINARIES LOAD_GENERATOR SCRATCH [--keys 7500000] [--memory-gib 8] [--rounds 2]

It requires root for the memory cgroup, `fio`, and twice the size of the store in SCRATCH. Values have 1 KiB, and a
fifth of the keys are written twice, so that the compaction has something to remove.
"""

import argparse
import contextlib
import json
import os
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

PATIENCE_S = 1800
LOAD_S = 5
CACHED_KEYS = 10_000
PUTS_PER_TXN = 100
PAGE_KIB = 4
# What an uncached get reads.
LEAF_KIB = 16


def free_url() -> str:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"http://127.0.0.1:{listener.getsockname()[1]}"


def wait_until(what: str, holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while not holds():
        if time.monotonic() > deadline:
            raise TimeoutError(what)
        time.sleep(0.05)


def report(what: str, figure: str) -> None:
    print(f"{what}: {figure}", flush=True)


@contextlib.contextmanager
def timed(what: str) -> Iterator[None]:
    start = time.monotonic()
    yield
    report(what, f"{time.monotonic() - start:.1f} s")


@contextlib.contextmanager
def memory_cgroup(limit_bytes: int) -> Iterator[Path]:
    """A cgroup below this process's own, so that the limits of that one still apply."""
    own = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    if "memory" in own:
        parent, limit_file = f"/sys/fs/cgroup/memory{own['memory']}", "memory.limit_in_bytes"
    else:
        parent, limit_file = f"/sys/fs/cgroup{own['']}", "memory.max"
    group = Path(parent, f"large-store-{os.getpid()}")
    group.mkdir()
    try:
        (group / limit_file).write_text(str(limit_bytes))
        yield group
    finally:
        group.rmdir()


class Member:
    def __init__(self, options: argparse.Namespace, directory: Path, group: Path | None) -> None:
        self.options, self.directory, self.group = options, directory, group
        self.client_url, self.peer_url = free_url(), free_url()
        self.database = directory / "member/snap/db"
        self.log = directory.with_suffix(".log")
        self.process: subprocess.Popen[bytes] | None = None

    def launch(self, *flags: str) -> None:
        command = [
            self.options.binaries / "etcd",
            f"--name={self.directory.name}",
            f"--data-dir={self.directory}",
            f"--listen-client-urls={self.client_url}",
            f"--advertise-client-urls={self.client_url}",
            f"--listen-peer-urls={self.peer_url}",
            f"--initial-advertise-peer-urls={self.peer_url}",
            f"--quota-backend-bytes={1 << 40}",
            # Otherwise it would begin before the defragmentation that is measured.
            "--auto-defrag=false",
            *flags,
        ]
        if self.group:
            command = ["sh", "-c", 'echo $$ > "$0" && exec "$@"', self.group / "cgroup.procs", *command]
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log)

    def start(self) -> None:
        self.launch()
        wait_until("the member serves reads", self.serves_reads)

    def check_running(self) -> None:
        if self.process is None or self.process.poll() is not None:
            raise RuntimeError(f"the member has exited:\n{self.log.read_text()[-2000:]}")

    def stop(self) -> None:
        if self.process:
            self.process.terminate()
            self.process.wait()

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()

    def etcdctl(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        command = [self.options.binaries / "etcdctl", f"--endpoints={self.client_url}", *arguments]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    def serves_reads(self, consistency: str = "l") -> bool:
        self.check_running()
        # Unlike etcdctl, the load generator does not back off after a refused connection.
        status = self.begin_load("status --clients=1 --total=1")
        status.communicate()
        return status.returncode == 0 and self.etcdctl("get", "key", f"--consistency={consistency}").returncode == 0

    def is_checkpoint_idle(self) -> bool:
        """Whether no checkpoint is written for a while. A member begins the next one within 3 s, if it is due."""
        self.check_running()
        for _ in range(6):
            if (self.directory / "member/mainstay/index.tmp").exists():
                return False
            time.sleep(0.7)
        return True

    def evict(self) -> None:
        """Removes the member's files from the page cache."""
        for path in self.directory.rglob("*"):
            if path.is_file():
                with path.open("rb") as file:
                    os.fsync(file.fileno())
                    os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def begin_load(self, arguments: str) -> subprocess.Popen[bytes]:
        common = [f"--endpoints={self.client_url}", f"--timeout={PATIENCE_S}", "--warmup=0", "--json=-"]
        command = [self.options.load_generator, *common, *arguments.split()]
        return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE)

    def load(self, arguments: str) -> dict[str, Any]:
        return result_of(self.begin_load(arguments))

    def size(self) -> str:
        return f"{self.database.stat().st_size / (1 << 30):.1f} GiB"


def result_of(load: subprocess.Popen[bytes]) -> dict[str, Any]:
    output, errors = load.communicate()
    if load.returncode != 0:
        raise RuntimeError(f"{load.args!r} failed:\n{errors.decode()}")
    return json.loads(output)


def summary(result: dict[str, Any]) -> str:
    return f"{result['throughput']:.0f} per second, p99 {result['latency_us']['p99'] / 1000:.1f} ms"


def key_flags(count: int) -> str:
    return f"--val-size=1024 --key-space-size={count}"


def measure_disk(member: Member) -> None:
    member.evict()
    with timed("reading the file once"), member.database.open("rb", buffering=0) as file:
        buffer = bytearray(1 << 20)
        while file.readinto(buffer):
            pass
    member.evict()
    job = "--name=reads --readonly --rw=randread --direct=1 --ioengine=libaio --iodepth=64 --output-format=json"
    for kib in (PAGE_KIB, LEAF_KIB):
        command = ["fio", *job.split(), f"--bs={kib}k", f"--runtime={LOAD_S}", f"--filename={member.database}"]
        per_second = json.loads(subprocess.check_output(command))["jobs"][0]["read"]["iops"]
        report(f"random reads of {kib} KiB by fio, 64 in flight", f"{per_second:.0f} per second")


def measure_starts_and_requests(member: Member, keys: int, seed: int) -> None:
    member.stop()
    measure_disk(member)
    with timed("start after a clean stop"):
        member.start()

    busy = f"--clients=64 --duration={LOAD_S} {key_flags(keys)}"
    cached = f"range --no-prefill {key_flags(CACHED_KEYS)}"
    report("uncached gets, 64 clients", summary(member.load(f"range --no-prefill {busy} --seed={seed}")))
    member.load(f"{cached} --sequential --total={CACHED_KEYS}")
    uncached = member.begin_load(f"range --no-prefill {busy} --seed={seed + 1}")
    report("cached gets beside them", summary(member.load(f"{cached} --rate=200 --duration={LOAD_S}")))
    result_of(uncached)

    report("puts, 64 clients", summary(member.load(f"put {busy}")))
    member.kill()
    member.evict()
    with timed("start after kill -9"):
        member.start()


def measure_maintenance(member: Member) -> None:
    with timed("compaction"):
        member.load("compact --physical")
    with timed("defragmentation"):
        member.load("defrag")
    report("size after the defragmentation", member.size())


def measure_new_member(leader: Member, learner: Member) -> None:
    with timed("a new member, until its promotion"):
        name, peer_urls = learner.directory.name, f"--peer-urls={learner.peer_url}"
        added = leader.etcdctl("member", "add", name, "--learner", peer_urls, "--write-out=json")
        added.check_returncode()
        member_id = f"{json.loads(added.stdout)['member']['ID']:x}"
        cluster = f"--initial-cluster={leader.directory.name}={leader.peer_url},{name}={learner.peer_url}"
        learner.launch(cluster, "--initial-cluster-state=existing")
        wait_until("the learner has the store", lambda: learner.serves_reads(consistency="s"))
        wait_until("the learner is promoted", lambda: leader.etcdctl("member", "promote", member_id).returncode == 0)
        wait_until("the new voter serves reads", learner.serves_reads)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for name in ("binaries", "load_generator", "scratch"):
        parser.add_argument(name, type=Path)
    parser.add_argument("--keys", type=int, default=7_500_000)
    parser.add_argument("--memory-gib", type=int, default=8)
    parser.add_argument("--rounds", type=int, default=2)
    options = parser.parse_args()

    with contextlib.ExitStack() as stack:
        scratch = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=options.scratch)))
        member = Member(options, scratch / "first", stack.enter_context(memory_cgroup(options.memory_gib << 30)))
        learner = Member(options, scratch / "second", None)
        stack.callback(member.kill)
        stack.callback(learner.kill)

        member.start()
        with timed("writing the keys"):
            for count in (options.keys, options.keys // 5):
                member.load(f"fill {key_flags(count)} --per-txn={PUTS_PER_TXN} --total={-(-count // PUTS_PER_TXN)}")
        report("size", member.size())
        with timed("the key index checkpoint catches up"):
            wait_until("the checkpoint is complete", member.is_checkpoint_idle)
        for number in range(options.rounds):
            measure_starts_and_requests(member, options.keys, seed=2 * number)
        measure_maintenance(member)
        measure_new_member(member, learner)


if __name__ == "__main__":
    main()
