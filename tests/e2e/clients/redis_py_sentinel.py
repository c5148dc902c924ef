"""redis-py finds its node through Sentinel's protocol, and increments a counter until the key `stop` exists."""

import sys
import time

import redis
from redis.sentinel import Sentinel

addresses = [(host, int(port)) for host, port in (word.split(":") for word in sys.argv[1:])]
client = Sentinel(addresses, socket_timeout=5).master_for("mymaster", socket_timeout=5)
client.ping()
print("begun", flush=True)
done = errors = 0
deadline = time.monotonic() + 60
while time.monotonic() < deadline:
    try:
        client.incr("n")
        done += 1
        if client.get("stop"):
            break
    except redis.ConnectionError as error:
        print(error, file=sys.stderr)
        # The sentinels name a dead node for a moment. A connection that it refuses has carried no request.
        if "Connection refused" not in str(error):
            errors += 1
print(done, errors)
