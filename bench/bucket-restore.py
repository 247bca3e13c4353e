#!/usr/bin/env python3
"""Measures `etcdctl backup restore` from a bucket with many change files and a fixed latency.

    bench/bucket-restore.py DIRECTORY_WITH_BINARIES [--files 17000] [--latency-ms 30] [--runs 3]

A real member and a real backup write one change file per revision into a bucket that this script keeps in memory,
on loopback. During a restore, the bucket delays each response by the latency, and each new connection by twice the
latency, for the TCP and TLS handshakes. Each restored database is compared with the member by its hash.
"""

import argparse
import base64
import http.client
import http.server
import json
import os
import socket
import subprocess
import tempfile
import threading
import time
import urllib.parse

PAGE = 1000  # keys in a listing, as in Amazon S3
PATIENCE = 120


class Bucket(http.server.ThreadingHTTPServer):
    request_queue_size = 256

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.objects, self.parts = {}, {}
        self.latency, self.requests, self.connections = 0, [], []
        self.written = threading.Semaphore(0)  # released for each snapshot and change file


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    wbufsize = -1

    def log_message(self, *_):
        pass

    def setup(self):
        super().setup()
        self.server.connections.append(self.client_address)
        time.sleep(2 * self.server.latency)

    def serve(self):
        url = urllib.parse.urlsplit(self.path)
        query = dict(urllib.parse.parse_qsl(url.query, keep_blank_values=True))
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        self.server.requests.append(self.command)
        time.sleep(self.server.latency)
        status, reply = self.respond(url.path[1:].partition("/")[2], query, body)
        self.send_response(status)
        self.send_header("ETag", '"1"')
        self.send_header("Content-Length", str(len(reply)))
        self.end_headers()
        self.wfile.write(reply)

    do_GET = do_PUT = do_POST = serve

    def respond(self, key, query, body):
        objects, parts = self.server.objects, self.server.parts
        if "list-type" in query:
            keys = sorted(name for name in list(objects) if name > query.get("continuation-token", ""))
            rows = "".join(
                f"<Contents><Key>{name}</Key><Size>{len(objects[name])}</Size>"
                "<LastModified>2026-01-01T00:00:00Z</LastModified></Contents>" for name in keys[:PAGE])
            if keys[PAGE:]:
                rows += f"<IsTruncated>true</IsTruncated><NextContinuationToken>{keys[PAGE - 1]}</NextContinuationToken>"
            return 200, f"<ListBucketResult>{rows}</ListBucketResult>".encode()
        if self.command == "GET":
            return (200, objects[key]) if key in objects else (404, b"")
        if "uploads" in query:
            parts[key] = {}
            return 200, b"<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>"
        if "partNumber" in query:
            parts[key][int(query["partNumber"])] = body
            return 200, b""
        objects[key] = b"".join(part for _, part in sorted(parts.pop(key).items())) if "uploadId" in query else body
        if "/full-" in key or "/changes-" in key:
            self.server.written.release()
        is_multipart = "uploadId" in query
        return 200, b"<CompleteMultipartUploadResult><ETag>1</ETag></CompleteMultipartUploadResult>" * is_multipart


def free_url():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"http://127.0.0.1:{listener.getsockname()[1]}"


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binaries")
    parser.add_argument("--files", type=int, default=17000)
    parser.add_argument("--latency-ms", type=float, default=30)
    parser.add_argument("--runs", type=int, default=3)
    options = parser.parse_args()
    bucket, client, peer = Bucket(), free_url(), free_url()
    threading.Thread(target=bucket.serve_forever, daemon=True).start()
    environment = {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "secret", "ETCDCTL_ENDPOINTS": client}
    place = ["s3://bench/etcd", f"--s3-endpoint=http://127.0.0.1:{bucket.server_port}"]
    processes = []

    def start(name, *arguments):
        command = [os.path.join(options.binaries, name), *arguments]
        processes.append(subprocess.Popen(command, env=environment, stderr=subprocess.DEVNULL))
        return processes[-1]

    def run(name, *arguments):
        result = subprocess.run([os.path.join(options.binaries, name), *arguments], env=environment,
                                capture_output=True, text=True, check=False)
        assert result.returncode == 0, result.stderr
        return result.stdout.strip()

    with tempfile.TemporaryDirectory() as scratch:
        try:
            start("etcd", f"--data-dir={scratch}/member", "--unsafe-no-fsync", f"--listen-client-urls={client}",
                  f"--advertise-client-urls={client}", f"--listen-peer-urls={peer}",
                  f"--initial-advertise-peer-urls={peer}", f"--initial-cluster=default={peer}")
            run("etcdctl", "put", "first", "key", "--dial-timeout=30s", "--command-timeout=30s")
            backup = start("etcdctl", "backup", *place, "--flush-every=1ms")
            assert bucket.written.acquire(timeout=PATIENCE), "the backup writes no snapshot"
            member = http.client.HTTPConnection(urllib.parse.urlsplit(client).netloc)
            for number in range(options.files):
                pair = {"key": f"key{number}".encode(), "value": os.urandom(1024)}
                member.request("POST", "/v3/kv/put", json.dumps({k: base64.b64encode(v).decode() for k, v in pair.items()}))
                assert "header" in json.load(member.getresponse())
                assert bucket.written.acquire(timeout=PATIENCE), "the backup writes no change file"
            backup.terminate()
            backup.wait()
            expected = run("etcdctl", "endpoint", "hashkv").split(", ")[1]
            files = sum("/changes-" in key for key in bucket.objects)
            bucket.latency = options.latency_ms / 1000
            for number in range(options.runs):
                bucket.requests, bucket.connections, began = [], [], time.monotonic()
                run("etcdctl", "backup", "restore", *place, f"--data-dir={scratch}/{number}")
                seconds = time.monotonic() - began
                restored = run("etcdutl", "hashkv", f"{scratch}/{number}/member/snap/db").split(", ")[0]
                assert restored == expected, f"the restored hash is {restored}, not {expected}"
                print(f"{files} change files, {options.latency_ms:g} ms latency: {seconds:.1f} s, "
                      f"{len(bucket.requests)} requests, {len(bucket.connections)} connections", flush=True)
        finally:
            for process in processes:
                process.kill()
                process.wait()


if __name__ == "__main__":
    main()
