"""Puts the key `counter` once through gRPC's pick_first policy, which prefers the first address.

python failover.py 127.0.0.1:2379,127.0.0.1:22379
"""

import sys

import grpc
from etcd3 import etcdrpc

with grpc.insecure_channel(f"ipv4:{sys.argv[1]}") as channel:
    etcdrpc.KVStub(channel).Put(etcdrpc.PutRequest(key=b"counter"), timeout=30)
