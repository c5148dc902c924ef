/* Stands in for some commands of modules and of newer datastores. Each addition appends its argument to a string. */

#include <unistd.h>

static int (*get_api)(const char *, void *);
static void (*set_attributes)(void *, const char *, int, int);
static int (*create_command)(void *, const char *, void *, const char *, int, int, int);
static void *(*call)(void *, const char *, const char *, ...);
static void (*free_reply)(void *);
static int (*to_number)(void *, long long *);
static int (*reply_number)(void *, long long);
static int (*reply_array)(void *, long);
static int (*reply_error)(void *, const char *);
static const char *(*to_text)(void *, unsigned long *);
static int (*asks_for_keys)(void *);
static void (*key_at)(void *, int, int);
static int (*context_flags)(void *);
static void *(*block)(void *, void *, void *, void *, long long);

enum { KEY_IS_READ_ONLY = 1, MUST_NOT_BLOCK = 1 << 21 };

/* Each datastore has another "time" for a star, and a negative time is an error. */
static int add(void *context, void **words, int count) {
    long long time;
    if (to_number(words[2], &time)) time = getpid();
    if (time < 0) return reply_error(context, "ERR invalid timestamp");
    free_reply(call(context, "APPEND", "sl", words[1], time));
    return reply_number(context, time);
}

static int add_many(void *context, void **words, int count) {
    reply_array(context, count / 3);
    for (int at = 0; at + 3 < count; at += 3) add(context, words + at, 4);
    return 0;
}

static int succeed(void *context, void **words, int count) { return reply_number(context, 1); }

/* Like XREADGROUP, this write calls its key read-only. */
static int take(void *context, void **words, int count) {
    if (!asks_for_keys(context)) return add(context, words, count);
    key_at(context, 1, KEY_IS_READ_ONLY);
    return 0;
}

/* Like TS.READ with BLOCK, this read waits without the flag for that. */
static int wait_for_ever(void *context, void **words, int count) {
    if (context_flags(context) & MUST_NOT_BLOCK) return reply_array(context, 0);
    block(context, 0, 0, 0, 0);
    return 0;
}

/* A member of a set has a deadline if its name begins with "t". */
static int deadlines(void *context, void **words, int count) {
    reply_array(context, count - 4);
    for (int at = 4; at < count; at++) reply_number(context, *to_text(words[at], 0) == 't' ? 4000000000000 : -1);
    return 0;
}

int RedisModule_OnLoad(void *context, void **words, int count) {
    get_api = *(void **)context;
    get_api("RedisModule_SetModuleAttribs", &set_attributes);
    get_api("RedisModule_CreateCommand", &create_command);
    get_api("RedisModule_Call", &call);
    get_api("RedisModule_FreeCallReply", &free_reply);
    get_api("RedisModule_StringToLongLong", &to_number);
    get_api("RedisModule_ReplyWithLongLong", &reply_number);
    get_api("RedisModule_ReplyWithArray", &reply_array);
    get_api("RedisModule_ReplyWithError", &reply_error);
    get_api("RedisModule_StringPtrLen", &to_text);
    get_api("RedisModule_IsKeysPositionRequest", &asks_for_keys);
    get_api("RedisModule_KeyAtPosWithFlags", &key_at);
    get_api("RedisModule_GetContextFlags", &context_flags);
    get_api("RedisModule_BlockClient", &block);
    set_attributes(context, "stack", 1, 1);
    /* A datastore whose members expire has these commands itself. */
    create_command(context, "spexpiretime", deadlines, "readonly", 1, 1, 1);
    create_command(context, "spexpireat", succeed, "write", 1, 1, 1);
    create_command(context, "spersist", succeed, "write", 1, 1, 1);
    return create_command(context, "bf.add", add, "write", 1, 1, 1)
        || create_command(context, "ts.add", add, "write", 1, 1, 1)
        || create_command(context, "ts.madd", add_many, "write", 1, -1, 3)
        || create_command(context, "ts.createrule", succeed, "write", 1, 2, 1)
        || create_command(context, "ts.read", wait_for_ever, "readonly", 1, 1, 1)
        || create_command(context, "queue.take", take, "write getkeys-api", 1, 1, 1)
        || create_command(context, "queue.configure", succeed, "write", 0, 0, 0)
        || create_command(context, "ft.create", succeed, "write", 1, 1, 1)
        || create_command(context, "ft.search", succeed, "readonly", 1, 1, 1)
        || create_command(context, "ft.sugadd", succeed, "write", 1, 1, 1);
}
