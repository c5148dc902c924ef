"""Django's cache and sessions, for four web servers at different nodes. The argument is the cache backend."""

import sys
from concurrent.futures import ThreadPoolExecutor

import django
import redis
from common import ADDRESSES, DATABASE, report, until, url
from django.conf import settings
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import caches

BACKEND = sys.argv[1]
SERVERS = ["default", "second", "third", "fourth"]
PRODUCTS = {f"product:{number}": {"price": number} for number in range(50)}
VISITS = 50


def on_every_server(action):
    with ThreadPoolExecutor(len(SERVERS)) as pool:
        return list(pool.map(lambda name: action(caches[name]), SERVERS))


def use_cache(one, other):
    one.set_many(PRODUCTS, timeout=600)
    report("set_many, get_many", on_every_server(lambda cache: cache.get_many(PRODUCTS) == PRODUCTS), [True] * 4)
    other.delete_many(list(PRODUCTS)[10:])
    report("after delete_many", list(one.get_many(PRODUCTS)), list(PRODUCTS)[:10])
    report("winners of add", sum(on_every_server(lambda cache: cache.add("banner", "sale"))), 1)
    report("get_or_set", other.get_or_set("banner", "none"), "sale")
    one.set("visits", 0)
    counts = on_every_server(lambda cache: [cache.incr("visits") for _ in range(VISITS)])
    report("incr gives each number once", sorted(sum(counts, [])) == list(range(1, 4 * VISITS + 1)), True)
    report("incr_version", (one.incr_version("banner"), other.get("banner", version=2)), (2, "sale"))
    report("touch", other.touch("visits", 1), True)
    until("the key expires", lambda: not one.has_key("visits"))


def use_extensions(one, other):
    """Calls the methods that django-redis adds to Django's interface."""
    report("ttl", 500 < other.ttl("product:1") <= 600, True)
    report("persist", (one.persist("product:1"), other.ttl("product:1")), (True, None))
    report("iter_keys", sorted(set(other.iter_keys("product:*"))), list(PRODUCTS)[:10])
    report("delete_pattern", (one.delete_pattern("product:[0-4]"), len(other.keys("product:*"))), (5, 5))
    with one.lock("import", timeout=60):
        report("a held lock is acquired", other.lock("import").acquire(blocking=False), False)


def use_session():
    session = SessionStore()
    session["cart"] = [3, 5]
    session.create()
    session.cycle_key()
    settings.SESSION_CACHE_ALIAS = "third"
    report("session at another server", SessionStore(session.session_key)["cart"], [3, 5])


def main():
    settings.configure(
        SECRET_KEY="example",
        CACHES={name: {"BACKEND": BACKEND, "LOCATION": url(client)} for client, name in enumerate(SERVERS)},
    )
    django.setup()
    one, other = caches["default"], caches["fourth"]
    neighbor = redis.Redis.from_url(url(len(ADDRESSES) - 1, DATABASE + 1))
    neighbor.set(one.make_key("banner"), "of another application")
    use_cache(one, other)
    if BACKEND.startswith("django_redis"):
        use_extensions(one, other)
    other.clear()
    report("after clear", one.get_many(PRODUCTS), {})
    report("another database after clear", neighbor.get(one.make_key("banner")), b"of another application")
    one.set_many(PRODUCTS)
    use_session()


main()
