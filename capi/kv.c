/* The library's key-value store: the functions that callbacks call (design/bindings.md#key-value-store). */
#include "kv.h"

#include "_cgo_export.h"

oar_status oar_kv_check_machine(const oar_state_machine *m) {
    if (m->snapshot_prepare || m->snapshot_write || m->snapshot_release || m->restore || m->state_hash || m->load || m->commit || m->sync)
        return oar_failed(OAR_ERR_ARGUMENT, "oar_state_machine: with OAR_MACHINE_KV, the library stores and hashes the state: leave the "
                                            "snapshot callbacks, restore, state_hash, load, commit and sync NULL");
    if (m->next_due || m->expire || m->set_schema || m->change_schema || m->inspect || m->flags & (OAR_MACHINE_CONCURRENT_QUERIES | OAR_MACHINE_BATCHES))
        return oar_failed(OAR_ERR_ARGUMENT, "oar_state_machine: OAR_MACHINE_KV cannot be combined with timers, a schema, inspect, "
                                            "batches or concurrent queries");
#ifdef OAR_NO_PEBBLE
    return oar_failed(OAR_ERR_UNSUPPORTED, "OAR_MACHINE_KV needs Pebble, but this program was built with the tag nopebble: build the "
                                           "library without that tag");
#else
    return OAR_OK;
#endif
}

oar_status oar_machine_new_without_kv(const oar_state_machine *vtable, void *user_data, struct oar_machine **machine) {
    OAR_TRY(oar_machine_new(vtable, user_data, machine));
    if (((*machine)->vtable.flags & OAR_MACHINE_KV) == 0) return OAR_OK;
    oar_machine_free(*machine);
    *machine = NULL;
    return oar_failed(OAR_ERR_UNSUPPORTED, "OAR_MACHINE_KV works only in the default group of a server: additional groups, shards and "
                                           "oar_backup_machine need a state machine with its own snapshots");
}

/* ---- Copies of keys and values ---- */

struct oar_kv_copy {
    struct oar_kv_copy *older;
    _Alignas(max_align_t) char bytes[];
};

const void *oar_kv_keep(struct oar_kv_access *a, const char *bytes, size_t len) {
    struct oar_kv_copy *copy = malloc(sizeof *copy + len + 1);
    if (copy == NULL) {
        (void)oar_failed(OAR_ERR_NO_MEMORY, "out of memory copying %zu bytes from the key-value store", len);
        return NULL;
    }
    if (len > 0) memcpy(copy->bytes, bytes, len);
    copy->bytes[len] = '\0';
    copy->older = a->copies;
    a->copies = copy;
    return copy->bytes;
}

static void free_copies(struct oar_kv_access *a) {
    while (a->copies != NULL) {
        struct oar_kv_copy *newest = a->copies;
        a->copies = newest->older;
        free(newest);
    }
}

/* ---- The access of one callback ---- */

bool oar_kv_begin(struct oar_kv_access *a, uintptr_t go, bool writes) {
    struct oar_thread *t = oar_current_thread();
    if (t == NULL) return false;
    *a = (struct oar_kv_access){.go = go, .writes = writes, .thread = t, .depth = t->callbacks, .outer = t->kv};
    t->kv = a;
    return true;
}

#define TOO_LARGE_TEXT "oar_kv_put: the key has "

/* Returns whether a callback has failed because of a key or a value that was too large. Any other failure may be one of this
 * server alone. The text counts too, because that is all that the C++ header keeps of an exception. */
static bool failed_for_size(const struct oar_kv_access *a, oar_status status) {
    if (!a->refused_put || a->failed != OAR_OK) return false;
    const char *text = a->thread->fail_text;
    const bool quotes_refusal = status == OAR_ERR_STATE_MACHINE && text != NULL && strstr(text, TOO_LARGE_TEXT) != NULL;
    return status == OAR_ERR_TOO_LARGE || quotes_refusal;
}

oar_status oar_kv_end(struct oar_kv_access *a, struct oar_machine *m, oar_status status) {
    m->value_too_large = failed_for_size(a, status);
    a->thread->kv = a->outer;
    free_copies(a);
    if (a->failed != OAR_OK) status = oar_fail(a->text);
    free(a->text);
    return status;
}

/* Remembers the first failure of a callback, and returns `status`. */
static oar_status record(struct oar_kv_access *a, oar_status status) {
    if (status != OAR_OK && a->failed == OAR_OK) {
        a->failed = status;
        a->text = strdup(oar_last_error());
    }
    return status;
}

static oar_status earlier_failure(const struct oar_kv_access *a) {
    if (a->failed == OAR_OK) return OAR_OK;
    return oar_failed_because(a->failed, a->failed, a->text != NULL ? a->text : oar_status_text(a->failed));
}

/* Finds the access of the running callback. A callback that runs inside it, such as a completion, gets none. */
static oar_status enter(bool writes, struct oar_kv_access **access) {
    OAR_ENTER();
    const struct oar_thread *t = oar_current_thread();
    if (t == NULL || t->kv == NULL || t->kv->depth != t->callbacks)
        return oar_failed(OAR_ERR_ORDER, "use the key-value store only in apply, query, admit or migrate of a state machine with "
                                         "OAR_MACHINE_KV, on the thread that runs the callback");
    *access = t->kv;
    OAR_TRY(earlier_failure(t->kv));
    if (!writes || t->kv->writes) return OAR_OK;
    return record(t->kv, oar_failed(OAR_ERR_ORDER, "query and admit must not write to the key-value store: propose a command instead"));
}

static oar_status check_buffer(struct oar_kv_access *a, const char *name, const void *bytes, size_t len) {
    if (bytes != NULL || len == 0) return OAR_OK;
    return record(a, oar_failed(OAR_ERR_ARGUMENT, "%s is NULL, but its length is %zu", name, len));
}

/* ---- Public functions ---- */

oar_status oar_kv_get(const void *key, size_t key_len, const void **value, size_t *value_len) {
    struct oar_kv_access *a = NULL;
    if (value != NULL) *value = NULL;
    if (value_len != NULL) *value_len = 0;
    OAR_TRY(enter(false, &a));
    OAR_TRY(check_buffer(a, "oar_kv_get: key", key, key_len));
    if (value == NULL || value_len == NULL) return record(a, oar_failed(OAR_ERR_ARGUMENT, "oar_kv_get: value or value_len is NULL"));
    void *go_key = OAR_FOR_GO(key, key_len);
    return record(a, OAR_GO_IN_CALLBACK(a->thread, oargo_kv_get(a, go_key, key_len, (void **)(uintptr_t)value, value_len)));
}

oar_status oar_kv_release(const void *value) {
    struct oar_kv_access *a = NULL;
    OAR_TRY(enter(false, &a));
    if (value == NULL) return OAR_OK;
    struct oar_kv_copy **link = &a->copies;
    while (*link != NULL && (*link)->bytes != value) link = &(*link)->older;
    struct oar_kv_copy *copy = *link;
    if (copy == NULL)
        return record(a, oar_failed(OAR_ERR_ARGUMENT, "oar_kv_release: the value was already released, or is not from this callback or visitor"));
    *link = copy->older;
    free(copy);
    return OAR_OK;
}

oar_status oar_kv_put(const void *key, size_t key_len, const void *value, size_t value_len) {
    struct oar_kv_access *a = NULL;
    OAR_TRY(enter(true, &a));
    OAR_TRY(check_buffer(a, "oar_kv_put: key", key, key_len));
    OAR_TRY(check_buffer(a, "oar_kv_put: value", value, value_len));
    if (key_len > OAR_KV_BYTES_MAX || value_len > OAR_KV_BYTES_MAX) {
        a->refused_put = true;
        return oar_failed(OAR_ERR_TOO_LARGE, TOO_LARGE_TEXT "%zu bytes and the value %zu, but the limit for each is %u: "
                                             "spread the data over several keys", key_len, value_len, OAR_KV_BYTES_MAX);
    }
    void *go_key = OAR_FOR_GO(key, key_len), *go_value = OAR_FOR_GO(value, value_len);
    return record(a, OAR_GO_IN_CALLBACK(a->thread, oargo_kv_put(a, go_key, key_len, go_value, value_len)));
}

oar_status oar_kv_delete(const void *key, size_t key_len) {
    struct oar_kv_access *a = NULL;
    OAR_TRY(enter(true, &a));
    OAR_TRY(check_buffer(a, "oar_kv_delete: key", key, key_len));
    return record(a, OAR_GO_IN_CALLBACK(a->thread, oargo_kv_delete(a, OAR_FOR_GO(key, key_len), key_len)));
}

oar_status oar_kv_rollback(void) {
    struct oar_kv_access *a = NULL;
    OAR_TRY(enter(true, &a));
    return record(a, OAR_GO_IN_CALLBACK(a->thread, oargo_kv_rollback(a)));
}

bool oar_kv_visit(struct oar_kv_scan_state *scan, const char *key, size_t key_len, const char *value, size_t value_len) {
    struct oar_kv_access *a = scan->access;
    struct oar_kv_copy *outer = a->copies;
    a->copies = NULL;
    const void *key_copy = oar_kv_keep(a, key, key_len);
    const void *value_copy = oar_kv_keep(a, value, value_len);
    if (key_copy != NULL && value_copy != NULL) {
        scan->failures_before = a->thread->failures;
        oar_use_host_signals(a->thread);
        scan->status = scan->visit(scan->user_data, key_copy, key_len, value_copy, value_len);
        oar_use_go_signals(a->thread);
    } else {
        scan->status = OAR_ERR_NO_MEMORY;
    }
    if (scan->status == OAR_ERR_NO_MEMORY) (void)record(a, oar_failed(OAR_ERR_NO_MEMORY, "oar_kv_scan: out of memory while visiting a key"));
    free_copies(a);
    a->copies = outer;
    return scan->status == OAR_OK && a->failed == OAR_OK;
}

oar_status oar_kv_scan(const void *from, size_t from_len, const void *to, size_t to_len, oar_kv_visitor visit, void *user_data) {
    struct oar_kv_access *a = NULL;
    OAR_TRY(enter(false, &a));
    OAR_TRY(check_buffer(a, "oar_kv_scan: from", from, from_len));
    OAR_TRY(check_buffer(a, "oar_kv_scan: to", to, to_len));
    if (visit == NULL) return record(a, oar_failed(OAR_ERR_ARGUMENT, "oar_kv_scan: visit is NULL"));
    struct oar_kv_scan_state scan = {.access = a, .visit = visit, .user_data = user_data};
    void *go_from = OAR_FOR_GO(from, from_len), *go_to = OAR_FOR_GO(to, to_len);
    (void)record(a, OAR_GO_IN_CALLBACK(a->thread, oargo_kv_scan(&scan, go_from, from_len, go_to, to_len)));
    OAR_TRY(earlier_failure(a));
    if (scan.status == OAR_OK || scan.status == OAR_KV_STOP) return OAR_OK;
    const char *cause = oar_explanation_of(scan.status, scan.failures_before);
    return oar_failed(scan.status, "oar_kv_scan: the visitor returned %d (%s)%s%s", (int)scan.status, oar_status_name(scan.status),
                      cause ? ": " : "", cause ? cause : "");
}
