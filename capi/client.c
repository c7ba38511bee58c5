/* Opening and closing clients, and the client functions other than proposals, queries and admin requests. */
#include "internal.h"

#include "_cgo_export.h"

oar_status oar_client_copy_options(oar_client_options *o, const oar_client_options *options) {
    memset(o, 0, sizeof *o);
    if (options != NULL)
        OAR_TRY(oar_struct_copy_in(o, sizeof *o, options, "oar_client_options", OAR_SIZE_BEFORE(oar_client_options, waiting_bytes_max)));
    if (o->waiting_bytes_max == 0) o->waiting_bytes_max = (uint64_t)256 << 20;
    if (o->flags & ~(OAR_CLIENT_SESSIONLESS | OAR_CLIENT_READ_ANY) || o->reserved != 0)
        return oar_failed(OAR_ERR_FLAGS, "oar_client_options: unknown bit in flags (%#x), or reserved is not 0", o->flags);
    if (o->dial_timeout < 0 || o->silence_max < 0 || o->backoff_min < 0 || o->backoff_max < 0 || o->close_timeout < 0)
        return oar_failed(OAR_ERR_ARGUMENT, "durations in oar_client_options must not be negative");
    if (o->cluster != NULL && o->cluster[0] == 0)
        return oar_failed(OAR_ERR_ARGUMENT, "oar_client_options.cluster is empty; pass the cluster's name, or NULL");
    return OAR_OK;
}

oar_status oar_client_finish_open(oar_status status, struct oar_client_object *c, oar_client **client) {
    if (status == OAR_OK && (*client = oar_handle_new(OAR_CLIENT, c)) == NULL) {
        OAR_GO(oargo_client_free(c->go));
        status = OAR_ERR_NO_MEMORY;
    }
    if (status != OAR_OK && c != NULL) oar_release(c, sizeof *c);
    return status;
}

oar_status oar_client_open(oar_config *config, const oar_client_options *options, oar_client **client) {
    OAR_ENTER();
    if (client == NULL) return oar_failed(OAR_ERR_ARGUMENT, "client is NULL");
    *client = NULL;
    oar_client_options o;
    OAR_TRY(oar_client_copy_options(&o, options));
    if (config == NULL && o.servers == NULL)
        return oar_failed(OAR_ERR_ARGUMENT, "a client needs a configuration or a list of servers");
    uintptr_t conf = 0;
    if (config != NULL && (conf = (uintptr_t)oar_handle_enter(config, OAR_CONFIG)) == 0) return OAR_ERR_HANDLE;
    struct oar_client_object *c = oar_alloc(sizeof *c);
    if (c != NULL) c->waiting_bytes_max = o.waiting_bytes_max;
    oar_status status = c == NULL ? OAR_ERR_NO_MEMORY : OAR_GO(oargo_client_open(conf, &o, c, &c->go));
    if (config != NULL) oar_handle_leave(config);
    return oar_client_finish_open(status, c, client);
}

oar_status oar_client_enter(oar_client *client, int64_t timeout, uintptr_t *go) {
    OAR_TRY(oar_check_timeout(timeout));
    OAR_TRY(oar_check_may_wait());
    struct oar_client_object *c = oar_handle_enter(client, OAR_CLIENT);
    if (c == NULL) return OAR_ERR_HANDLE;
    *go = c->go;
    return OAR_OK;
}

static oar_status request_json(oar_client *client, enum oar_op op, int64_t timeout, char **out) {
    if (out == NULL) return oar_failed(OAR_ERR_ARGUMENT, "json is NULL");
    *out = NULL;
    return OAR_WITH_CLIENT(client, timeout, OAR_IN_BACKGROUND_TIMED(oargo_client_json(go, op, timeout, out, &task)));
}

oar_status oar_client_status_json(oar_client *client, int64_t timeout, char **out) {
    OAR_ENTER();
    return request_json(client, OAR_OP_STATUS_JSON, timeout, out);
}

oar_status oar_client_members_json(oar_client *client, int64_t timeout, char **out) {
    OAR_ENTER();
    return request_json(client, OAR_OP_MEMBERS_JSON, timeout, out);
}

oar_status oar_client_seen(oar_client *client, uint64_t *index) {
    OAR_ENTER();
    if (index == NULL) return oar_failed(OAR_ERR_ARGUMENT, "index is NULL");
    *index = 0;
    struct oar_client_object *c = oar_handle_enter(client, OAR_CLIENT);
    if (c == NULL) return OAR_ERR_HANDLE;
    *index = OAR_GO(oargo_client_seen(c->go));
    oar_handle_leave(client);
    return OAR_OK;
}

/* Closes a client, unless it is that of a shard. Sets *borrowed in that case. */
static oar_status close_client(oar_client *client, bool *borrowed) {
    struct oar_client_object *c = oar_handle_enter(client, OAR_CLIENT);
    *borrowed = c != NULL && c->parent != NULL;
    oar_status status = *borrowed ? OAR_OK : oar_check_may_wait();
    if (c == NULL) return status == OAR_OK ? OAR_ERR_HANDLE : status;
    if (status == OAR_OK && !*borrowed) status = OAR_IN_BACKGROUND(oargo_client_close(c->go, &task));
    oar_handle_leave(client);
    return status;
}

oar_status oar_client_close(oar_client *client) {
    OAR_ENTER();
    bool borrowed;
    return close_client(client, &borrowed);
}

oar_status oar_client_free(oar_client *client) {
    OAR_ENTER();
    bool borrowed;
    if (client == NULL) return OAR_OK;
    OAR_TRY(close_client(client, &borrowed));
    if (borrowed) return OAR_OK;
    struct oar_client_object *c = oar_handle_end(client, OAR_CLIENT);
    if (c == NULL) return OAR_ERR_HANDLE;
    oar_sets_free(c);
    OAR_GO(oargo_client_free(c->go));
    oar_release(c, sizeof *c);
    return OAR_OK;
}
