/* Node.js bindings for the part of oarlock.h that counter.js uses. A server is passed as a BigInt, so that every thread
 * can use it. */
#define NAPI_VERSION 8
#include <node_api.h>
#include <oarlock.h>
#include <stdio.h>
#include <stdlib.h>

static const oar_member members[] = {{.struct_size = sizeof(oar_member), .id = 1, .address = "127.0.0.1:7101"},
                                     {.struct_size = sizeof(oar_member), .id = 2, .address = "127.0.0.1:7102"},
                                     {.struct_size = sizeof(oar_member), .id = 3, .address = "127.0.0.1:7103"}};
static const oar_client_options to_members = {.struct_size = sizeof to_members,
                                              .servers = "127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103"};

/* ---- Values -------------------------------------------------------------------------------------------------------- */

static napi_value failed(napi_env env, oar_status status) {
    napi_throw_error(env, oar_status_name(status), oar_last_error());
    return NULL;
}

/* Reads the arguments of a call. A missing argument is undefined, and the function that converts it rejects it. */
static void read_arguments(napi_env env, napi_callback_info info, napi_value *arguments, size_t count) {
    napi_get_cb_info(env, info, &count, arguments, NULL, NULL);
}
static uint64_t number(napi_env env, napi_value value) {
    uint64_t n = 0;
    bool whole;
    if (napi_get_value_bigint_uint64(env, value, &n, &whole) != napi_ok) napi_throw_type_error(env, NULL, "expected a BigInt");
    return n;
}
static void *handle(napi_env env, napi_value value) { return (void *)(uintptr_t)number(env, value); }
static napi_value new_bigint(napi_env env, uint64_t n) {
    napi_value value = NULL;
    napi_create_bigint_uint64(env, n, &value);
    return value;
}
static napi_value buffer(napi_env env, const void *bytes, size_t len) {
    napi_value value = NULL;
    napi_create_buffer_copy(env, len, len == 0 ? "" : bytes, NULL, &value);
    return value;
}
static void set(napi_env env, napi_value object, const char *name, napi_value value) { napi_set_named_property(env, object, name, value); }

/* ---- A server ------------------------------------------------------------------------------------------------------ */

static napi_value open_member(napi_env env, uint64_t id, const oar_server_options *options) {
    char data_dir[32];
    snprintf(data_dir, sizeof data_dir, "data/%llu", (unsigned long long)id);
    oar_node_options node = {.struct_size = sizeof node, .cluster = "counters", .id = id, .data_dir = data_dir};
    oar_server *server;
    oar_status status = oar_server_open_node(&node, options, &server);
    return status == OAR_OK ? new_bigint(env, (uintptr_t)server) : failed(env, status);
}

/* open(file, id) returns a server that has not started yet. An empty file name means the list of members. */
static napi_value open_server(napi_env env, napi_callback_info info) {
    napi_value a[2];
    char file[4096];
    size_t len;
    oar_config *config;
    oar_server *server;
    oar_server_options options;
    read_arguments(env, info, a, 2);
    if (napi_get_value_string_utf8(env, a[0], file, sizeof file, &len) != napi_ok) return napi_throw_type_error(env, NULL, "expected a file name"), NULL;
    uint64_t id = number(env, a[1]);
    OAR_INIT(&options);
    options.application = "counter";
    options.flags = OAR_SERVER_PULL, options.pull_flags = OAR_PULL_RESULTS_REPEAT;
    options.program = 1; /* the library cannot see script changes: raise this if results change */
    if (len == 0) return open_member(env, id, &options);
    oar_status status = oar_config_load_file(file, &config);
    if (status != OAR_OK) return failed(env, status);
    status = oar_server_open(config, id, &options, &server);
    napi_value made = status == OAR_OK ? new_bigint(env, (uintptr_t)server) : failed(env, status);
    (void)oar_config_free(config);
    return made;
}

/* run(server) starts a server from the list, and start(server) from its file. close(server) stops it. */
static napi_value run(napi_env env, napi_callback_info info) {
    napi_value server;
    read_arguments(env, info, &server, 1);
    oar_status status = oar_server_run(handle(env, server), members, sizeof members / sizeof *members, 0);
    return status == OAR_OK ? NULL : failed(env, status);
}
static napi_value start(napi_env env, napi_callback_info info) {
    napi_value server;
    read_arguments(env, info, &server, 1);
    oar_status status = oar_server_start(handle(env, server));
    return status == OAR_OK ? NULL : failed(env, status);
}
static napi_value close_server(napi_env env, napi_callback_info info) {
    napi_value server;
    read_arguments(env, info, &server, 1);
    oar_status status = oar_server_close(handle(env, server));
    return status == OAR_OK ? NULL : failed(env, status);
}

/* reason(server) returns why the server has stopped, or an empty string if it was closed. */
static napi_value reason(napi_env env, napi_callback_info info) {
    napi_value server, text;
    read_arguments(env, info, &server, 1);
    oar_status status = oar_server_wait_stopped(handle(env, server), OAR_FOREVER);
    napi_create_string_utf8(env, status == OAR_ERR_CLOSED ? "" : oar_last_error(), NAPI_AUTO_LENGTH, &text);
    return text;
}

/* next(server, kinds) blocks this thread until there is a work item. The item's buffers are copies. */
static napi_value next(napi_env env, napi_callback_info info) {
    napi_value a[2], made, commands;
    uint32_t kinds = 0;
    oar_work work;
    read_arguments(env, info, a, 2);
    napi_get_value_uint32(env, a[1], &kinds);
    OAR_INIT(&work);
    oar_status status = oar_work_next(handle(env, a[0]), kinds, OAR_FOREVER, &work);
    if (status != OAR_OK) return failed(env, status);
    napi_create_object(env, &made);
    napi_create_uint32(env, work.kind, &commands);
    set(env, made, "kind", commands);
    set(env, made, "id", new_bigint(env, work.id));
    set(env, made, "snapshot", new_bigint(env, work.snapshot));
    set(env, made, "writer", new_bigint(env, (uintptr_t)work.writer));
    set(env, made, "reader", new_bigint(env, (uintptr_t)work.reader));
    if (work.kind == OAR_WORK_QUERY) set(env, made, "query", buffer(env, work.data, work.data_len));
    napi_create_array_with_length(env, work.entry_count, &commands);
    for (size_t i = 0; i < work.entry_count; i++)
        napi_set_element(env, commands, (uint32_t)i, buffer(env, work.entries[i].command, work.entries[i].command_len));
    set(env, made, "commands", commands);
    return made;
}

/* done(server, id, answer) completes a work item, and done(server, id, failure, true) fails it. Call it on the thread
 * that fetched the item. */
static napi_value done(napi_env env, napi_callback_info info) {
    napi_value a[4];
    void *bytes = NULL;
    size_t len = 0;
    bool bad = false;
    read_arguments(env, info, a, 4);
    if (napi_get_buffer_info(env, a[2], &bytes, &len) != napi_ok) return napi_throw_type_error(env, NULL, "expected a Buffer"), NULL;
    napi_get_value_bool(env, a[3], &bad);
    oar_status status = oar_work_done(handle(env, a[0]), number(env, a[1]), bad ? OAR_ERR_STATE_MACHINE : OAR_OK, bytes, len);
    return status == OAR_OK ? NULL : failed(env, status);
}

/* write(work.writer, bytes) */
static napi_value write_snapshot(napi_env env, napi_callback_info info) {
    napi_value a[2];
    void *bytes = NULL;
    size_t len = 0;
    read_arguments(env, info, a, 2);
    if (napi_get_buffer_info(env, a[1], &bytes, &len) != napi_ok) return napi_throw_type_error(env, NULL, "expected a Buffer"), NULL;
    oar_status status = oar_writer_write(handle(env, a[0]), bytes, len);
    return status == OAR_OK ? NULL : failed(env, status);
}

/* read(work.reader) returns up to 64 KiB of a snapshot, or an empty buffer at its end. */
static napi_value read_snapshot(napi_env env, napi_callback_info info) {
    static _Thread_local char bytes[1 << 16];
    napi_value reader;
    size_t got;
    read_arguments(env, info, &reader, 1);
    oar_status status = oar_reader_read(handle(env, reader), bytes, sizeof bytes, &got);
    return status == OAR_OK ? buffer(env, bytes, got) : failed(env, status);
}

/* ---- A client ------------------------------------------------------------------------------------------------------ */

struct proposal {
    napi_async_work work;
    napi_deferred deferred;
    char file[4096], command[4096], *text;
    size_t command_len, result_len;
    void *result;
    oar_status status;
};

static void run_on_worker_thread(napi_env env, void *data) {
    struct proposal *p = data;
    oar_config *config = NULL;
    oar_client *client = NULL;
    (void)env;
    p->status = p->file[0] == '\0' ? OAR_OK : oar_config_load_file(p->file, &config);
    if (p->status == OAR_OK) p->status = oar_client_open(config, config == NULL ? &to_members : NULL, &client);
    if (p->status == OAR_OK) p->status = oar_client_propose(client, NULL, p->command, p->command_len, 10 * OAR_SECOND, &p->result, &p->result_len);
    if (p->status != OAR_OK) p->text = strdup(oar_last_error());
    (void)oar_client_free(client), (void)oar_config_free(config);
}

static void finish_on_main_thread(napi_env env, napi_status ended, void *data) {
    struct proposal *p = data;
    napi_value code, text, error;
    (void)ended;
    if (p->status == OAR_OK) {
        napi_resolve_deferred(env, p->deferred, buffer(env, p->result, p->result_len));
    } else {
        napi_create_string_utf8(env, oar_status_name(p->status), NAPI_AUTO_LENGTH, &code);
        napi_create_string_utf8(env, p->text == NULL ? "" : p->text, NAPI_AUTO_LENGTH, &text);
        napi_create_error(env, code, text, &error);
        napi_reject_deferred(env, p->deferred, error);
    }
    napi_delete_async_work(env, p->work);
    oar_free(p->result), free(p->text), free(p);
}

/* propose(file, command) returns a Promise of the result. An empty file name means the list of members. */
static napi_value propose(napi_env env, napi_callback_info info) {
    napi_value a[2], promise, name;
    size_t len;
    struct proposal *p = calloc(1, sizeof *p);
    read_arguments(env, info, a, 2);
    if (p == NULL || napi_get_value_string_utf8(env, a[0], p->file, sizeof p->file, &len) != napi_ok ||
        napi_get_value_string_utf8(env, a[1], p->command, sizeof p->command, &p->command_len) != napi_ok) {
        free(p);
        return napi_throw_type_error(env, NULL, "expected a file name and a command"), NULL;
    }
    napi_create_promise(env, &p->deferred, &promise);
    napi_create_string_utf8(env, "oarlock", NAPI_AUTO_LENGTH, &name);
    napi_create_async_work(env, NULL, name, run_on_worker_thread, finish_on_main_thread, p, &p->work);
    napi_queue_async_work(env, p->work);
    return promise;
}

NAPI_MODULE_INIT() { /* runs once in each thread, with env and exports */
    const struct {
        const char *name;
        napi_callback call;
    } functions[] = {{"open", open_server}, {"run", run}, {"start", start}, {"close", close_server}, {"reason", reason},
                     {"next", next}, {"done", done}, {"write", write_snapshot}, {"read", read_snapshot}, {"propose", propose}};
    for (size_t i = 0; i < sizeof functions / sizeof functions[0]; i++) {
        napi_value function;
        napi_create_function(env, functions[i].name, NAPI_AUTO_LENGTH, functions[i].call, NULL, &function);
        set(env, exports, functions[i].name, function);
    }
    return exports;
}
