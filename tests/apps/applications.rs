//! The table of applications. The section "Applications" of docs/commands.md shows it to users.

pub struct Application {
    pub name: &'static str,
    /// A Python or JavaScript file below this directory.
    pub script: &'static str,
    pub arguments: &'static [&'static str],
    pub database: u8,
    /// The nodes' `hash_prefixes` if racks have several nodes: the keys that the library's scripts use together.
    pub hash_prefixes: &'static str,
}

const fn plain(name: &'static str, script: &'static str) -> Application {
    Application { name, script, arguments: &[], database: 0, hash_prefixes: "" }
}

const fn django(name: &'static str, backend: &'static [&'static str]) -> Application {
    Application { arguments: backend, database: 1, ..plain(name, "python/django_site.py") }
}

const CELERY: Application =
    Application { hash_prefixes: "_kombu., celery-taskset-meta-", ..plain("celery", "python/celery_tasks.py") };

pub const APPLICATIONS: &[Application] = &[
    Application { hash_prefixes: "'bull:'", ..plain("bullmq", "node/bullmq_jobs.js") },
    CELERY,
    Application { name: "celery-db1", database: 1, ..CELERY },
    Application { hash_prefixes: "'rq:'", ..plain("rq", "python/rq_jobs.py") },
    django("django-redis", &["django_redis.cache.RedisCache"]),
    django("django-builtin", &["django.core.cache.backends.redis.RedisCache"]),
    plain("redis-semaphore", "node/locks.js"),
    plain("socket.io", "node/socket_io_chat.js"),
    plain("redis-py-cache", "python/redis_py_cache.py"),
    plain("node-redis-cache", "node/node_redis_cache.js"),
];
