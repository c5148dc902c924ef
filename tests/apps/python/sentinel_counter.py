"""Counts through Sentinel with redis-py. See ../failover.rs."""

import sys
import time

from common import ADDRESSES
from redis import RedisError, Sentinel

nodes = [(host, int(port)) for host, port in (address.split(":") for address in ADDRESSES)]
client = Sentinel(nodes, socket_timeout=5).master_for("mymaster", socket_timeout=5)
key = sys.argv[1]
while True:
    try:
        client.get(key)
        print(client.incr(key), flush=True)
    except RedisError as error:
        print("error:", error, flush=True)
    time.sleep(0.1)
