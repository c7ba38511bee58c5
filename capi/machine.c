/* Push mode: calling the application's callbacks, and the buffers and streams that the callbacks use. */
#include "internal.h"
#include "kv.h"

#include <stdio.h>

#include "_cgo_export.h"

/* ---- Growable buffers ---- */

oar_status oar_bytes_append(struct oar_bytes *b, const void *piece, size_t piece_len) {
    if (piece == NULL && piece_len > 0) return oar_failed(OAR_ERR_ARGUMENT, "the data pointer is NULL, but its length is %zu", piece_len);
    if (piece_len > b->cap - b->len) {
        if (piece_len > SIZE_MAX / 4 - b->len) return oar_failed(OAR_ERR_NO_MEMORY, "out of memory allocating %zu bytes", piece_len);
        size_t cap = b->cap < 128 ? 256 : 2 * b->cap;
        if (cap < b->len + piece_len) cap = b->len + piece_len;
        unsigned char *larger = realloc(b->at, cap);
        if (larger == NULL) return oar_failed(OAR_ERR_NO_MEMORY, "out of memory allocating %zu bytes", cap);
        b->at = larger;
        b->cap = cap;
    }
    if (piece_len > 0) memcpy(b->at + b->len, piece, piece_len);
    b->len += piece_len;
    return OAR_OK;
}

void oar_bytes_free(struct oar_bytes *b) {
    free(b->at);
    memset(b, 0, sizeof *b);
}

/* ---- Functions that callbacks call ---- */

static oar_status too_many_results(void) { return oar_failed(OAR_ERR_ARGUMENT, "cannot add more results than apply has received entries"); }

oar_status oar_results_append(oar_results *results, const void *piece, size_t piece_len) {
    OAR_ENTER();
    if (results == NULL) return oar_failed(OAR_ERR_ARGUMENT, "results is NULL");
    if (results->ended == results->count) return too_many_results();
    if (piece_len > UINT32_MAX - (results->bytes.len - results->current_start))
        return oar_failed(OAR_ERR_ARGUMENT, "the result exceeds the limit of 4 GiB");
    return oar_bytes_append(&results->bytes, piece, piece_len);
}

static void end_result(struct oar_results *r) {
    r->lengths[r->ended++] = (uint32_t)(r->bytes.len - r->current_start);
    r->current_start = r->bytes.len;
}

oar_status oar_results_end(oar_results *results) {
    OAR_ENTER();
    if (results == NULL) return oar_failed(OAR_ERR_ARGUMENT, "results is NULL");
    if (results->ended == results->count) return too_many_results();
    end_result(results);
    return OAR_OK;
}

oar_status oar_results_add(oar_results *results, const void *result, size_t result_len) {
    oar_status status = oar_results_append(results, result, result_len);
    return status == OAR_OK ? oar_results_end(results) : status;
}

oar_status oar_buf_append(oar_buf *buf, const void *bytes, size_t bytes_len) {
    OAR_ENTER();
    if (buf == NULL) return oar_failed(OAR_ERR_ARGUMENT, "buf is NULL");
    return oar_bytes_append(&buf->bytes, bytes, bytes_len);
}

static oar_status add_record(oar_records *records, const void *key, size_t key_len, const void *value, size_t value_len) {
    uint32_t lengths[2] = {(uint32_t)key_len, (uint32_t)value_len};
    if (key_len > UINT32_MAX || value_len > UINT32_MAX) return oar_failed(OAR_ERR_ARGUMENT, "the record's key or value exceeds the limit of 4 GiB");
    if ((key == NULL && key_len > 0) || (value == NULL && value_len > 0)) return oar_failed(OAR_ERR_ARGUMENT, "key or value is NULL, but its length is not 0");
    OAR_TRY(oar_bytes_append(&records->bytes, lengths, sizeof lengths));
    OAR_TRY(oar_bytes_append(&records->bytes, key, key_len));
    return oar_bytes_append(&records->bytes, value, value_len);
}

oar_status oar_records_add(oar_records *records, const void *key, size_t key_len, const void *value, size_t value_len) {
    OAR_ENTER();
    if (records == NULL) return oar_failed(OAR_ERR_ARGUMENT, "records is NULL");
    size_t before = records->bytes.len;
    oar_status status = add_record(records, key, key_len, value, value_len);
    if (status != OAR_OK) records->bytes.len = before, records->incomplete = true;
    return status;
}

oar_status oar_writer_write(oar_writer *writer, const void *bytes, size_t bytes_len) {
    OAR_ENTER();
    if (writer == NULL || (bytes == NULL && bytes_len > 0)) return oar_failed(OAR_ERR_ARGUMENT, "writer or bytes is NULL");
    if (writer->failed != OAR_OK) return oar_failed(writer->failed, "an earlier write to this snapshot failed");
    if (bytes_len > 0) writer->failed = OAR_GO(oargo_writer_write(writer->go, (void *)(uintptr_t)bytes, bytes_len));
    return writer->failed;
}

oar_status oar_reader_read(oar_reader *reader, void *buffer, size_t buffer_len, size_t *got) {
    OAR_ENTER();
    if (reader == NULL || buffer == NULL || buffer_len == 0 || got == NULL)
        return oar_failed(OAR_ERR_ARGUMENT, "reader, buffer or got is NULL, or buffer_len is 0");
    return OAR_GO(oargo_reader_read(reader->go, buffer, buffer_len, got));
}

/* ---- Calling the callbacks ---- */

/* Returns the message for a callback that has just failed without calling oar_fail, or NULL if memory runs out. */
static char *describe_status(oar_status status, const char *what) {
    const struct oar_thread *t = oar_current_thread();
    const char *cause = t == NULL ? NULL : oar_explanation_of(status, t->failures_before_callback);
    char *message;
    int n = asprintf(&message, "%s returned %d (%s)%s%s", what, (int)status, oar_status_name(status), cause ? ": " : "", cause ? cause : "");
    return n < 0 ? NULL : message;
}

void oar_callback_message(char **text, char *message, oar_status status, const char *what) {
    if (status != OAR_OK && message == NULL) message = describe_status(status, what);
    if (status == OAR_OK) {
        free(message);
        message = NULL;
    }
    *text = message;
}

/* Calls a callback that may add topics to the given lists, and evaluates to its status. Sets *text to its message. */
#define CALL_WITH_TOPICS(name, changed, awaited, call)                                                                 \
    ({                                                                                                                 \
        struct oar_topic_target outer_ = oar_topics_collect((struct oar_topic_target){changed, awaited});              \
        oar_status status_ = OAR_CALL_HOST(text, name, call);                                                          \
        (void)oar_topics_collect(outer_);                                                                              \
        status_;                                                                                                       \
    })

/* Empties `r` for a batch of `count` entries. */
static oar_status begin_results(struct oar_results *r, size_t count, char **text) {
    if (count > r->cap) {
        uint32_t *larger = realloc(r->lengths, count * sizeof *larger);
        if (larger == NULL) {
            *text = strdup("out of memory allocating the results of a batch");
            return OAR_ERR_NO_MEMORY;
        }
        r->lengths = larger;
        r->cap = count;
    }
    r->count = count;
    r->ended = r->current_start = r->bytes.len = 0;
    return OAR_OK;
}

/* Ends the result that the callback has left open, and gives an empty one to each entry that has none. */
static void end_results(struct oar_results *r) {
    while (r->ended < r->count) end_result(r);
}

/* Calls apply for each entry, or once with OAR_MACHINE_BATCHES (design/bindings.md#callbacks). */
static oar_status apply_entries(struct oar_machine *m, const oar_entry *entries, size_t count) {
    struct oar_results *r = &m->results;
    const size_t per_call = m->vtable.flags & OAR_MACHINE_BATCHES ? count : 1;
    for (size_t done = 0; done < count; done += per_call) {
        r->count = done + per_call; /* An extra result must not become that of the next entry. */
        OAR_TRY(m->vtable.apply(m->user_data, entries + done, per_call, r));
        end_results(r);
    }
    return OAR_OK;
}

oar_status oar_machine_apply(struct oar_machine *m, const oar_entry *entries, size_t count, char **text) {
    OAR_TRY(begin_results(&m->results, count, text));
    return CALL_WITH_TOPICS("apply", &m->changed, NULL, OAR_WITH_KV(m, true, apply_entries(m, entries, count)));
}

struct oar_query_outcome oar_machine_query(struct oar_machine *m, const char *request, size_t query_len) {
    struct oar_query_outcome out = {0};
    struct oar_buf answer = {0};
    char **text = &out.text;
    char short_query[256];
    char *query = query_len < sizeof short_query ? short_query : malloc(query_len + 1);
    if (query == NULL) return (struct oar_query_outcome){.status = OAR_ERR_NO_MEMORY};
    oar_copy_with_zero(query, request, query_len);
    out.status = CALL_WITH_TOPICS("query", NULL, &out.awaited, OAR_WITH_KV(m, false, m->vtable.query(m->user_data, query, query_len, &answer)));
    if (query != short_query) free(query);
    if (out.status != OAR_ERR_NOT_YET) oar_bytes_free(&out.awaited);
    if (out.status == OAR_OK) out.answer_len = answer.bytes.len;
    if (out.answer_len > sizeof out.short_answer) {
        out.long_answer = answer.bytes.at;
        return out;
    }
    if (out.answer_len > 0) memcpy(out.short_answer, answer.bytes.at, out.answer_len);
    oar_bytes_free(&answer.bytes);
    return out;
}

oar_status oar_machine_prepare(struct oar_machine *m, void **snapshot, char **text) {
    *snapshot = NULL;
    *text = NULL;
    if (m->vtable.snapshot_prepare == NULL) return OAR_OK;
    return OAR_CALL_HOST(text, "snapshot_prepare", m->vtable.snapshot_prepare(m->user_data, snapshot));
}

oar_status oar_machine_write(struct oar_machine *m, void **snapshot, uintptr_t go, char **text) {
    oar_writer writer = {go, OAR_OK};
    oar_callback_enter();
    oar_status status = m->vtable.snapshot_write(m->user_data, *snapshot, &writer);
    char *message = oar_callback_leave();
    if (status == OAR_OK) status = writer.failed; /* the callback may have ignored a failed write */
    oar_callback_message(text, message, status, "snapshot_write");
    return status;
}

void oar_machine_release(struct oar_machine *m, void **snapshot) {
    if (m->vtable.snapshot_release == NULL) return;
    oar_callback_enter();
    m->vtable.snapshot_release(m->user_data, *snapshot);
    free(oar_callback_leave());
}

oar_status oar_machine_restore(struct oar_machine *m, uintptr_t go, char **text) {
    oar_reader reader = {go};
    return OAR_CALL_HOST(text, "restore", m->vtable.restore(m->user_data, &reader));
}

int oar_machine_next_due(struct oar_machine *m, int64_t *time) {
    oar_callback_enter();
    int due = m->vtable.next_due(m->user_data, time);
    free(oar_callback_leave());
    return due;
}

oar_status oar_machine_expire(struct oar_machine *m, uint64_t index, int64_t time, char **text) {
    return CALL_WITH_TOPICS("expire", &m->changed, NULL, m->vtable.expire(m->user_data, index, time));
}

uint64_t oar_machine_hash(struct oar_machine *m) {
    oar_callback_enter();
    uint64_t hash = m->vtable.state_hash(m->user_data);
    free(oar_callback_leave());
    return hash;
}

oar_status oar_machine_inspect(struct oar_machine *m, struct oar_buf *report, char **text) {
    return CALL_WITH_TOPICS("inspect", NULL, NULL, m->vtable.inspect(m->user_data, report));
}

oar_status oar_machine_load(struct oar_machine *m, uint64_t *index, struct oar_records *records, char **text) {
    return OAR_CALL_HOST(text, "load", m->vtable.load(m->user_data, index, records));
}

oar_status oar_machine_commit(struct oar_machine *m, uint64_t index, uint32_t flags, const oar_record *records, size_t count, char **text) {
    return CALL_WITH_TOPICS("commit", &m->changed, NULL, m->vtable.commit(m->user_data, index, flags, records, count));
}

oar_status oar_machine_sync(struct oar_machine *m, uint64_t index, char **text) {
    return OAR_CALL_HOST(text, "sync", m->vtable.sync(m->user_data, index));
}

oar_status oar_machine_set_version(struct oar_machine *m, uint64_t active, char **text) {
    *text = NULL;
    if (m->vtable.set_version == NULL) return OAR_OK;
    return OAR_CALL_HOST(text, "set_version", m->vtable.set_version(m->user_data, active));
}

oar_status oar_machine_migrate(struct oar_machine *m, uint64_t to, const oar_entry *entry, char **text) {
    *text = NULL;
    if (m->vtable.migrate == NULL) return OAR_OK;
    return CALL_WITH_TOPICS("migrate", &m->changed, NULL, OAR_WITH_KV(m, true, m->vtable.migrate(m->user_data, to, entry)));
}

oar_status oar_machine_set_schema(struct oar_machine *m, const char *const *items, size_t count, uint32_t flags, char **text) {
    return OAR_CALL_HOST(text, "set_schema", m->vtable.set_schema(m->user_data, items, count, flags));
}

oar_status oar_machine_change_schema(struct oar_machine *m, const char *const *items, size_t count, char **text) {
    return CALL_WITH_TOPICS("change_schema", &m->changed, NULL, m->vtable.change_schema(m->user_data, items, count));
}

oar_status oar_machine_admit(struct oar_machine *m, const oar_entry *commands, size_t count, char **text) {
    *text = NULL;
    OAR_TRY(begin_results(&m->results, count, text));
    for (size_t i = 0; i < count; i++) {
        char *message;
        oar_status status = OAR_CALL_HOST(&message, "admit", OAR_WITH_KV(m, false, m->vtable.admit(m->user_data, commands[i].command, commands[i].command_len)));
        /* An empty reason would admit the command. */
        const char *reason = status == OAR_OK ? "" : message != NULL && *message != 0 ? message : "admit gave no reason";
        status = oar_results_add(&m->results, reason, strlen(reason));
        free(message);
        OAR_TRY(status);
    }
    return OAR_OK;
}
