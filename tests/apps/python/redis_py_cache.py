"""Client-side caching of redis-py: a client at each node caches values, and a client at each node changes them."""

import redis
from common import ADDRESSES, report, until, url
from redis.cache import CacheConfig

# Eight keys, so that racks of several nodes have some at every owner.
PRICES = [f"price:{number}" for number in range(8)]
CLIENTS = range(len(ADDRESSES))

readers = [redis.Redis.from_url(url(n), protocol=3, cache_config=CacheConfig(), decode_responses=True) for n in CLIENTS]
writers = [redis.Redis.from_url(url(n)) for n in CLIENTS]


def view(reader):
    return [reader.get(key) for key in PRICES], reader.mget(PRICES), reader.hgetall("settings")


def expect(what, price, settings):
    """Waits until every reader sees the values and has them in its cache, which only an invalidation can change."""
    expected = ([price] * len(PRICES), [price] * len(PRICES), settings)
    for reader in readers:
        until(what, lambda reader=reader: view(reader) == expected)
        until(f"{what} is cached", lambda reader=reader: view(reader) == expected and is_cached(reader, price))
    report(what, [view(reader) == expected for reader in readers], [True] * len(readers))


def is_cached(reader, price):
    # redis-py does not cache the nil of a missing key.
    return reader.get_cache().size == (len(PRICES) if price else 0) + 2


def main():
    expect("missing keys", None, {})
    for number, writer in enumerate(writers):
        for key in PRICES:
            writer.set(key, number)
        writer.hset("settings", "writer", number)
        expect(f"SET and HSET of writer {number}", str(number), {"writer": str(number)})
    settings = {"writer": str(CLIENTS[-1])}
    with writers[0].pipeline() as transaction:
        for key in PRICES:
            transaction.set(key, 10)
        transaction.execute()
    expect("transaction", "10", settings)
    for key in PRICES:
        writers[1].eval("return redis.call('INCR', KEYS[1])", 1, key)
    expect("script", "11", settings)
    for key in PRICES:
        writers[2].pexpire(key, 200)
    expect("expiry", None, settings)
    writers[3].mset(dict.fromkeys(PRICES, 12))
    expect("MSET", "12", settings)
    writers[0].flushall()
    expect("FLUSHALL", None, {})
    readers[0].mset(dict.fromkeys(PRICES, 13))
    expect("a reader's own write", "13", {})


main()
