#include "store.h"

#include <errno.h>
#include <stdlib.h>

enum { NAME_BYTES_MAX = 255 };

static MDB_val index_key = {5, "index"};

static MDB_val bytes(const void *data, size_t len) { return (MDB_val){len, (void *)data}; }

static oar_status status_of(int error) { return error == 0 ? OAR_OK : oar_fail(mdb_strerror(error)); }

/* Reads a number, which is 0 if the key is missing. */
static int get_number(MDB_txn *txn, MDB_dbi table, MDB_val key, uint64_t *number) {
    MDB_val value;
    int error = mdb_get(txn, table, &key, &value);
    *number = 0;
    if (error == 0) memcpy(number, value.mv_data, sizeof *number);
    return error == MDB_NOTFOUND ? 0 : error;
}

static int put_number(MDB_txn *txn, MDB_dbi table, MDB_val key, uint64_t number) {
    MDB_val value = bytes(&number, sizeof number);
    return mdb_put(txn, table, &key, &value, 0);
}

/* ---- The write transaction. oarlock makes all its calls on one thread, as LMDB requires. ---- */

static int begin(struct store *s) { return s->txn != NULL ? 0 : mdb_txn_begin(s->env, NULL, 0, &s->txn); }

/* No commit follows a failed callback, so this thread must release LMDB's write lock now. */
static oar_status abort_if_failed(struct store *s, oar_status status) {
    if (status != OAR_OK && s->txn != NULL) {
        mdb_txn_abort(s->txn);
        s->txn = NULL;
    }
    return status;
}

static oar_status increment(struct store *s, MDB_val name, oar_results *results) {
    if (name.mv_size == 0 || name.mv_size > NAME_BYTES_MAX) return oar_results_end(results); /* invalid: an empty result */
    uint64_t count;
    int error = get_number(s->txn, s->counters, name, &count);
    count++;
    if (error == 0) error = put_number(s->txn, s->counters, name, count);
    return error == 0 ? oar_results_add(results, &count, sizeof count) : status_of(error);
}

static oar_status apply(void *store, const oar_entry *entry, size_t one, oar_results *results) {
    oar_status status = status_of(begin(store));
    (void)one;
    if (status == OAR_OK) status = increment(store, bytes(entry->command, entry->command_len), results);
    return abort_if_failed(store, status);
}

static int put_record(struct store *s, const oar_record *record) {
    MDB_val key = bytes(record->key, record->key_len), value = bytes(record->value, record->value_len);
    if (record->value != NULL) return mdb_put(s->txn, s->records, &key, &value, 0);
    int error = mdb_del(s->txn, s->records, &key, NULL);
    return error == MDB_NOTFOUND ? 0 : error;
}

static oar_status commit(void *store, uint64_t index, uint32_t flags, const oar_record *records, size_t count) {
    struct store *s = store;
    int error = begin(s); /* commit is also called without apply */
    if (error == 0 && (flags & OAR_COMMIT_ALL)) error = mdb_drop(s->txn, s->records, 0);
    for (size_t i = 0; i < count && error == 0; i++) error = put_record(s, &records[i]);
    if (error == 0) error = put_number(s->txn, s->position, index_key, index);
    if (error != 0) return abort_if_failed(s, status_of(error));
    error = mdb_txn_commit(s->txn);
    s->txn = NULL;
    return status_of(error);
}

/* ---- Reading ---- */

/* Calls visit for each row of a table. */
static oar_status scan(MDB_txn *txn, MDB_dbi table, oar_status (*visit)(void *to, MDB_val key, MDB_val value), void *to) {
    MDB_cursor *cursor;
    MDB_val key, value;
    int error = mdb_cursor_open(txn, table, &cursor);
    if (error != 0) return status_of(error);
    oar_status status = OAR_OK;
    while (status == OAR_OK && (error = mdb_cursor_get(cursor, &key, &value, MDB_NEXT)) == 0) status = visit(to, key, value);
    mdb_cursor_close(cursor);
    return error == 0 || error == MDB_NOTFOUND ? status : status_of(error);
}

static oar_status add_record(void *records, MDB_val key, MDB_val value) {
    return oar_records_add(records, key.mv_data, key.mv_size, value.mv_data, value.mv_size);
}

static oar_status load(void *store, uint64_t *index, oar_records *records) {
    struct store *s = store;
    MDB_txn *txn;
    int error = mdb_txn_begin(s->env, NULL, MDB_RDONLY, &txn);
    if (error != 0) return status_of(error);
    error = get_number(txn, s->position, index_key, index);
    oar_status status = error == 0 ? scan(txn, s->records, add_record, records) : status_of(error);
    mdb_txn_abort(txn);
    return status;
}

static oar_status query(void *store, const void *name, size_t name_len, oar_buf *answer) {
    struct store *s = store;
    MDB_txn *txn;
    uint64_t count;
    if (name_len == 0 || name_len > NAME_BYTES_MAX) return oar_fail("a name has 1 to 255 bytes");
    int error = mdb_txn_begin(s->env, NULL, MDB_RDONLY, &txn);
    if (error != 0) return status_of(error);
    error = get_number(txn, s->counters, bytes(name, name_len), &count);
    mdb_txn_abort(txn);
    return error == 0 ? oar_buf_append(answer, &count, sizeof count) : status_of(error);
}

/* ---- Snapshots: for each counter, one byte with the length of its name, the name and the value. Then a zero byte. ---- */

/* A read transaction keeps its view of the state while commands continue. */
static oar_status snapshot_prepare(void *store, void **snapshot) {
    MDB_txn *txn = NULL;
    int error = mdb_txn_begin(((struct store *)store)->env, NULL, MDB_RDONLY, &txn);
    *snapshot = txn;
    return status_of(error);
}

static oar_status write_counter(void *writer, MDB_val name, MDB_val value) {
    unsigned char name_len = (unsigned char)name.mv_size;
    oar_status status = oar_writer_write(writer, &name_len, 1);
    if (status == OAR_OK) status = oar_writer_write(writer, name.mv_data, name.mv_size);
    if (status == OAR_OK) status = oar_writer_write(writer, value.mv_data, value.mv_size);
    return status;
}

static oar_status snapshot_write(void *store, void *snapshot, oar_writer *writer) {
    oar_status status = scan(snapshot, ((struct store *)store)->counters, write_counter, writer);
    return status == OAR_OK ? oar_writer_write(writer, "", 1) : status;
}

static void snapshot_release(void *store, void *snapshot) {
    (void)store;
    mdb_txn_abort(snapshot);
}

static oar_status read_exactly(oar_reader *reader, void *to, size_t len) {
    size_t got;
    oar_status status = oar_reader_read(reader, to, len, &got);
    return status == OAR_OK && got < len ? oar_fail("the snapshot ends too early") : status;
}

static oar_status read_counters(struct store *s, oar_reader *reader) {
    unsigned char name_len, name[NAME_BYTES_MAX];
    uint64_t count;
    oar_status status;
    while ((status = read_exactly(reader, &name_len, 1)) == OAR_OK && name_len > 0) {
        status = read_exactly(reader, name, name_len);
        if (status == OAR_OK) status = read_exactly(reader, &count, sizeof count);
        if (status == OAR_OK) status = status_of(put_number(s->txn, s->counters, bytes(name, name_len), count));
        if (status != OAR_OK) return status;
    }
    /* Reading past the end reports a damaged snapshot while the transaction can still be aborted. */
    size_t extra = 0;
    if (status == OAR_OK) status = oar_reader_read(reader, name, 1, &extra);
    return extra > 0 ? oar_fail("the snapshot is too long") : status;
}

static oar_status restore(void *store, oar_reader *reader) {
    struct store *s = store;
    int error = begin(s);
    if (error == 0) error = mdb_drop(s->txn, s->counters, 0);
    return abort_if_failed(s, error == 0 ? read_counters(s, reader) : status_of(error));
}

/* ---- Opening and closing ---- */

static void destroy(void *store) {
    mdb_env_close(((struct store *)store)->env);
    free(store);
}

static int open_tables(struct store *s) {
    MDB_txn *txn;
    int error = mdb_txn_begin(s->env, NULL, 0, &txn);
    if (error != 0) return error;
    error = mdb_dbi_open(txn, "counters", MDB_CREATE, &s->counters);
    if (error == 0) error = mdb_dbi_open(txn, "records", MDB_CREATE, &s->records);
    if (error == 0) error = mdb_dbi_open(txn, "position", MDB_CREATE, &s->position);
    if (error == 0) return mdb_txn_commit(txn);
    mdb_txn_abort(txn);
    return error;
}

int store_open(const char *directory, struct store **store) {
    struct store *s = calloc(1, sizeof *s);
    if (s == NULL) return ENOMEM;
    int error = mdb_env_create(&s->env);
    if (error == 0) error = mdb_env_set_maxdbs(s->env, 3);
    if (error == 0) error = mdb_env_set_mapsize(s->env, (size_t)1 << 30);
    /* MDB_NOTLS lets another thread write a snapshot. With MDB_NOMETASYNC, a power failure may undo the last commit,
     * which oarlock then repeats from its log. */
    if (error == 0) error = mdb_env_open(s->env, directory, MDB_NOTLS | MDB_NOMETASYNC, 0600);
    if (error == 0) error = open_tables(s);
    if (error == 0) *store = s;
    else destroy(s);
    return error;
}

const oar_state_machine store_machine = {
    .struct_size = sizeof store_machine, .apply = apply, .query = query, .load = load, .commit = commit, .restore = restore,
    .snapshot_prepare = snapshot_prepare, .snapshot_write = snapshot_write, .snapshot_release = snapshot_release,
    .destroy = destroy,
};
