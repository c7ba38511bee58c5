/* The log of a server in SQLite. */
#include <oarlock.h>
#include <sqlite3.h>

static oar_status failed(sqlite3 *db) {
    oar_status status = oar_fail(sqlite3_errmsg(db));
    return sqlite3_errcode(db) == SQLITE_CORRUPT || sqlite3_errcode(db) == SQLITE_NOTADB ? OAR_ERR_DAMAGED : status;
}

static oar_status execute(sqlite3 *db, const char *sql) { return sqlite3_exec(db, sql, NULL, NULL, NULL) == SQLITE_OK ? OAR_OK : failed(db); }

/* Runs a statement with two parameters. Adds its rows to `records` until their size reaches bytes_wanted. */
static oar_status run(sqlite3 *db, const char *sql, const void *a, size_t a_len, const void *b, size_t b_len, size_t bytes_wanted,
                      oar_records *records) {
    sqlite3_stmt *s;
    oar_status status = OAR_OK;
    if (sqlite3_prepare_v2(db, sql, -1, &s, NULL) != SQLITE_OK || sqlite3_bind_blob64(s, 1, a, a_len, SQLITE_STATIC) != SQLITE_OK ||
        sqlite3_bind_blob64(s, 2, b, b_len, SQLITE_STATIC) != SQLITE_OK)
        status = failed(db);
    for (size_t bytes = 0; status == OAR_OK && bytes < bytes_wanted; bytes += (size_t)sqlite3_column_bytes(s, 1)) {
        int step = sqlite3_step(s);
        if (step != SQLITE_ROW) {
            if (step != SQLITE_DONE) status = failed(db);
            break;
        }
        status = oar_records_add(records, sqlite3_column_blob(s, 0), (size_t)sqlite3_column_bytes(s, 0), sqlite3_column_blob(s, 1),
                                 (size_t)sqlite3_column_bytes(s, 1));
    }
    sqlite3_finalize(s); /* its return value only repeats that of the last step */
    return status;
}

static oar_status open_log(void *unused, const char *directory, const char *name, uint32_t flags, void **opened) {
    sqlite3 *db;
    int mode = SQLITE_OPEN_READWRITE | (flags & OAR_DATABASE_CREATE ? SQLITE_OPEN_CREATE : 0);
    char *path = sqlite3_mprintf("%s/log.sqlite", directory);
    (void)unused, (void)name;
    if (path == NULL) return OAR_ERR_NO_MEMORY;
    oar_status status = sqlite3_open_v2(path, &db, mode, NULL) == SQLITE_OK ? OAR_OK : failed(db);
    sqlite3_free(path);
    /* With less than FULL, a power failure can lose acknowledged commands. */
    if (status == OAR_OK) status = execute(db, "PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL");
    if (status == OAR_OK && flags & OAR_DATABASE_CREATE) status = execute(db, "CREATE TABLE log (key BLOB PRIMARY KEY, value BLOB)");
    if (status == OAR_OK) *opened = db;
    else sqlite3_close(db);
    return status;
}

static oar_status write_log(void *db, const oar_key_range *d, size_t deleted_count, const oar_record *r, size_t record_count) {
    oar_status status = execute(db, "BEGIN");
    for (; status == OAR_OK && deleted_count-- > 0; d++)
        status = run(db, "DELETE FROM log WHERE key >= ? AND key < ?", d->from, d->from_len, d->to, d->to_len, 1, NULL);
    for (; status == OAR_OK && record_count-- > 0; r++)
        status = run(db, "REPLACE INTO log VALUES (?, ?)", r->key, r->key_len, r->value, r->value_len, 1, NULL);
    return status == OAR_OK ? execute(db, "COMMIT") : status; /* after a failure, close_log rolls back */
}

static oar_status read_log(void *db, const oar_key_range *range, size_t bytes_wanted, oar_records *records) {
    return run(db, "SELECT key, value FROM log WHERE key >= ? AND key < ? ORDER BY key", range->from, range->from_len, range->to,
               range->to_len, bytes_wanted, records);
}

static oar_status close_log(void *db) { return sqlite3_close(db) == SQLITE_OK ? OAR_OK : failed(db); }

const oar_database sqlite_log = {.struct_size = sizeof sqlite_log, .open = open_log, .write = write_log, .read = read_log, .close = close_log};
