/* Stands in for some commands of Redis Stack's modules. Each addition appends its argument to a string. */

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
    set_attributes(context, "stack", 1, 1);
    return create_command(context, "bf.add", add, "write", 1, 1, 1)
        || create_command(context, "ts.add", add, "write", 1, 1, 1)
        || create_command(context, "ts.madd", add_many, "write", 1, -1, 3)
        || create_command(context, "ts.createrule", succeed, "write", 1, 2, 1)
        || create_command(context, "ft.create", succeed, "write", 1, 1, 1)
        || create_command(context, "ft.search", succeed, "readonly", 1, 1, 1)
        || create_command(context, "ft.sugadd", succeed, "write", 1, 1, 1);
}
