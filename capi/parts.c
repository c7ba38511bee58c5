/* Databases and networks that the application implements: registering, calling and checking their callbacks. */
#include "internal.h"

#include "_cgo_export.h"

static oar_status copy_database(struct oar_part *p, const oar_database *database) {
    const oar_database *d = &p->database;
    OAR_TRY(oar_struct_copy_in(&p->database, sizeof *d, database, "oar_database", sizeof *d));
    if (d->flags != 0) return oar_failed(OAR_ERR_FLAGS, "oar_database.flags must be 0");
    const char *missing = !d->open ? "open" : !d->write ? "write" : !d->read ? "read" : !d->close ? "close" : NULL;
    return missing == NULL ? OAR_OK : oar_failed(OAR_ERR_ARGUMENT, "oar_database.%s is NULL", missing);
}

static oar_status copy_network(struct oar_part *p, const oar_network *network) {
    const oar_network *n = &p->network;
    OAR_TRY(oar_struct_copy_in(&p->network, sizeof *n, network, "oar_network", sizeof *n));
    if (n->flags != 0) return oar_failed(OAR_ERR_FLAGS, "oar_network.flags must be 0");
    return n->connect != NULL ? OAR_OK : oar_failed(OAR_ERR_ARGUMENT, "oar_network.connect is NULL");
}

oar_status oar_dialer_new(const oar_network *network, void *user_data, struct oar_part **dialer) {
    struct oar_part part = {.user_data = user_data};
    OAR_TRY(copy_network(&part, network));
    if (part.network.listen != NULL)
        return oar_failed(OAR_ERR_ARGUMENT, "oar_server_options.dialer must not have `listen`: use OAR_SERVER_SHARED_PORT or oar_config_use_network");
    if ((*dialer = oar_alloc(sizeof part)) == NULL) return OAR_ERR_NO_MEMORY;
    **dialer = part;
    return OAR_OK;
}

static oar_status attach_part(oar_config *config, const struct oar_part *part) {
    uintptr_t conf = (uintptr_t)oar_handle_enter(config, OAR_CONFIG);
    if (conf == 0) return OAR_ERR_HANDLE;
    struct oar_part *kept = oar_alloc(sizeof *kept);
    if (kept != NULL) *kept = *part;
    oar_status status = kept == NULL ? OAR_ERR_NO_MEMORY : OAR_GO(oargo_config_use(conf, kept));
    if (status != OAR_OK) oar_release(kept, sizeof *kept);
    oar_handle_leave(config);
    return status;
}

oar_status oar_config_use_database(oar_config *config, const oar_database *database, void *user_data) {
    OAR_ENTER();
    struct oar_part part = {.user_data = user_data};
    OAR_TRY(copy_database(&part, database));
    return attach_part(config, &part);
}

oar_status oar_config_use_network(oar_config *config, const oar_network *network, void *user_data) {
    OAR_ENTER();
    struct oar_part part = {.user_data = user_data};
    OAR_TRY(copy_network(&part, network));
    return attach_part(config, &part);
}

oar_status oar_database_check(const oar_database *database, void *user_data, const char *directory) {
    OAR_ENTER();
    struct oar_part part = {.user_data = user_data};
    OAR_TRY(copy_database(&part, database));
    OAR_TRY(oar_check_may_wait());
    return OAR_IN_BACKGROUND(oargo_database_check(&part, (char *)(uintptr_t)directory, &task));
}

oar_status oar_network_check(const oar_network *network, void *user_data) {
    OAR_ENTER();
    struct oar_part part = {.user_data = user_data};
    OAR_TRY(copy_network(&part, network));
    OAR_TRY(oar_check_may_wait());
    return OAR_IN_BACKGROUND(oargo_network_check(&part, &task));
}

/* ---- Calling the callbacks ---- */

oar_status oar_part_open(struct oar_part *p, const char *directory, const char *name, uint32_t flags, uintptr_t *db, char **text) {
    void *opened = NULL;
    oar_status status = OAR_CALL_HOST(text, "open", p->database.open(p->user_data, directory, name, flags, &opened));
    *db = (uintptr_t)opened;
    return status;
}

oar_status oar_part_write(struct oar_part *p, uintptr_t db, const oar_key_range *deleted, size_t deleted_count,
                          const oar_record *records, size_t record_count, char **text) {
    return OAR_CALL_HOST(text, "write", p->database.write((void *)db, deleted, deleted_count, records, record_count));
}

oar_status oar_part_read(struct oar_part *p, uintptr_t db, const oar_key_range *range, size_t bytes_wanted,
                         struct oar_records *records, char **text) {
    return OAR_CALL_HOST(text, "read", p->database.read((void *)db, range, bytes_wanted, records));
}

oar_status oar_part_close(struct oar_part *p, uintptr_t db, char **text) { return OAR_CALL_HOST(text, "close", p->database.close((void *)db)); }

void oar_part_crash(struct oar_part *p, uintptr_t db) {
    oar_callback_enter();
    p->database.crash((void *)db);
    free(oar_callback_leave());
}

void oar_part_fail_next_write(struct oar_part *p, uintptr_t db, uint64_t seed) {
    oar_callback_enter();
    p->database.fail_next_write((void *)db, seed);
    free(oar_callback_leave());
}

oar_status oar_part_listen(struct oar_part *p, const char *address, int *fd, char **text) {
    return OAR_CALL_HOST(text, "listen", p->network.listen ? p->network.listen(p->user_data, address, fd) : oar_fail("oar_network.listen is NULL"));
}

oar_status oar_part_connect(struct oar_part *p, const char *address, int cancel_fd, int *fd, char **text) {
    return OAR_CALL_HOST(text, "connect", p->network.connect(p->user_data, address, cancel_fd, fd));
}

void oar_part_destroy(struct oar_part *p) {
    oar_callback_enter();
    if (p->database.destroy != NULL) p->database.destroy(p->user_data);
    if (p->network.destroy != NULL) p->network.destroy(p->user_data);
    free(oar_callback_leave());
    oar_release(p, sizeof *p);
}
