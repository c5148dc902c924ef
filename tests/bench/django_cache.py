"""One turn of `bench django`: a client of Django's cache. Arguments: URL, number of requests, seed.

Prints the microseconds of each read and each write as JSON, and fails if a read returns another value than was written.
"""

import json
import random
import sys
import time

from django.conf import settings
from django.core.cache import cache

KEYS = 100
BYTES_MIN, BYTES_MAX = 100, 50_000

url, requests, seed = sys.argv[1:]
settings.configure(CACHES={"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": url}})
chance = random.Random(int(seed))


def new_value():
    """Returns a value whose size has a log-uniform distribution."""
    return chance.randbytes(round(BYTES_MIN * (BYTES_MAX / BYTES_MIN) ** chance.random()))


values = {f"page:{number}": new_value() for number in range(KEYS)}
for key, value in values.items():
    cache.set(key, value)

micros = {"reads": [], "writes": []}
for number in range(int(requests)):
    key = f"page:{chance.randrange(KEYS)}"
    if number % 10 == 9:
        values[key] = new_value()
        start = time.perf_counter()
        cache.set(key, values[key])
        micros["writes"].append((time.perf_counter() - start) * 1e6)
    else:
        start = time.perf_counter()
        value = cache.get(key)
        micros["reads"].append((time.perf_counter() - start) * 1e6)
        assert value == values[key], key
json.dump(micros, sys.stdout)
