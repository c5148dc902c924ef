/* A module with one data type, whose value is a number. It declares the few functions of the module API that it needs. */

#include <stdint.h>

static int (*get_api)(const char *, void *);
static void (*set_attributes)(void *, const char *, int, int);
static void *(*create_type)(void *, const char *, int, void *);
static int (*create_command)(void *, const char *, void *, const char *, int, int, int);
static void *(*open_key)(void *, void *, int);
static void (*close_key)(void *);
static int (*set_value)(void *, void *, void *);
static int (*reply_text)(void *, const char *);
static void (*save_number)(void *, uint64_t);
static uint64_t (*load_number)(void *);
static void *type;

static void *load(void *file, int version) { return (void *)(uintptr_t)load_number(file); }
static void save(void *file, void *value) { save_number(file, (uintptr_t)value); }
static void release(void *value) {}

static int set(void *context, void **words, int count) {
    const int read_and_write = 3;
    void *key = open_key(context, words[1], read_and_write);
    set_value(key, type, (void *)7);
    close_key(key);
    return reply_text(context, "OK");
}

int RedisModule_OnLoad(void *context, void **words, int count) {
    struct { uint64_t version; void *load, *save, *rewrite, *size, *digest, *release; } methods = {
        1, load, save, 0, 0, 0, release,
    };
    get_api = *(void **)context;
    get_api("RedisModule_SetModuleAttribs", &set_attributes);
    get_api("RedisModule_CreateDataType", &create_type);
    get_api("RedisModule_CreateCommand", &create_command);
    get_api("RedisModule_OpenKey", &open_key);
    get_api("RedisModule_CloseKey", &close_key);
    get_api("RedisModule_ModuleTypeSetValue", &set_value);
    get_api("RedisModule_ReplyWithSimpleString", &reply_text);
    get_api("RedisModule_SaveUnsigned", &save_number);
    get_api("RedisModule_LoadUnsigned", &load_number);
    set_attributes(context, "sample", 1, 1);
    type = create_type(context, "sample-ty", 0, &methods);
    return create_command(context, "sample.set", set, "write", 1, 1, 1);
}
