/* Admin requests of servers and clients: membership changes and leadership transfers. */
#include "internal.h"

static const enum oar_op op_of_kind[] = {0, OAR_OP_CHANGE, OAR_OP_PLAN, OAR_OP_MEMBERS, OAR_OP_TRANSFER, OAR_OP_STEP_DOWN};
static const char *const kind_names[] = {"", "OAR_ORDER_CHANGE", "OAR_ORDER_PLAN", "OAR_ORDER_MEMBERS", "OAR_ORDER_TRANSFER", "OAR_ORDER_STEP_DOWN"};

enum { CHANGES_MAX = 256, ADDRESS_MAX = 255 };

/* ---- Encoding changes as a request body, which admin.go decodes ---- */

/* Copies element i of the caller's array of changes. The struct_size of the first element is the array's stride. */
static oar_status copy_change(oar_change *to, const oar_order *o, size_t i) {
    uint32_t stride, size;
    memcpy(&stride, o->changes, sizeof stride);
    const unsigned char *at = (const unsigned char *)o->changes + i * (size_t)stride;
    memcpy(&size, at, sizeof size);
    if (i > 0 && size != stride)
        return oar_failed(OAR_ERR_STRUCT_SIZE, "changes[%zu].struct_size is %u, but must equal changes[0].struct_size (%u)", i, size, stride);
    OAR_TRY(oar_struct_copy_in(to, sizeof *to, at, "oar_change", sizeof *to));
    if (to->kind < OAR_CHANGE_ADD_VOTER || to->kind > OAR_CHANGE_ADDRESS)
        return oar_failed(OAR_ERR_UNSUPPORTED, "oar_change.kind %u is not supported by this library version", to->kind);
    if (to->address != NULL && strnlen(to->address, ADDRESS_MAX + 1) > ADDRESS_MAX)
        return oar_failed(OAR_ERR_ARGUMENT, "the address of server %llu is longer than %d bytes", (unsigned long long)to->id, ADDRESS_MAX);
    return OAR_OK;
}

static oar_status append_change(struct oar_bytes *b, const oar_change *c) {
    uint32_t len = c->address == NULL ? 0 : (uint32_t)strlen(c->address);
    OAR_TRY(oar_bytes_append(b, &c->kind, sizeof c->kind));
    OAR_TRY(oar_bytes_append(b, &c->id, sizeof c->id));
    OAR_TRY(oar_bytes_append(b, c->store, sizeof c->store));
    OAR_TRY(oar_bytes_append(b, &len, sizeof len));
    return oar_bytes_append(b, c->address, len);
}

static oar_status append_changes(struct oar_bytes *b, const oar_order *o) {
    uint32_t count = (uint32_t)o->change_count;
    OAR_TRY(oar_bytes_append(b, &o->flags, sizeof o->flags));
    OAR_TRY(oar_bytes_append(b, &o->from, sizeof o->from));
    OAR_TRY(oar_bytes_append(b, &count, sizeof count));
    for (size_t i = 0; i < o->change_count; i++) {
        oar_change c;
        OAR_TRY(copy_change(&c, o, i));
        OAR_TRY(append_change(b, &c));
    }
    return OAR_OK;
}

/* ---- Validating and submitting admin requests ---- */

static oar_status check_kind(oar_order *o, uint32_t kind) {
    if (o->kind == 0) o->kind = kind;
    if (o->kind == 0 || o->kind > OAR_ORDER_STEP_DOWN) return oar_failed(OAR_ERR_ARGUMENT, "oar_order.kind %u is not a known request kind", o->kind);
    if (kind != 0 && o->kind != kind) return oar_failed(OAR_ERR_ARGUMENT, "oar_order.kind is %s, which does not match this function: set it to 0", kind_names[o->kind]);
    return OAR_OK;
}

static oar_status check_admin_request(const oar_order *o) {
    bool changes = o->kind == OAR_ORDER_CHANGE || o->kind == OAR_ORDER_PLAN, cancel = (o->flags & OAR_ORDER_CANCEL) != 0;
    if (o->flags & ~(OAR_ORDER_FORCED | OAR_ORDER_CANCEL) || o->reserved != 0)
        return oar_failed(OAR_ERR_FLAGS, "oar_order: unknown bit in flags (%#x), or reserved is not 0", o->flags);
    if (!changes && (o->flags != 0 || o->change_count != 0 || o->from != 0))
        return oar_failed(OAR_ERR_ARGUMENT, "oar_order.changes, .from and .flags must not be set with %s", kind_names[o->kind]);
    if (o->kind != OAR_ORDER_TRANSFER && o->to != 0) return oar_failed(OAR_ERR_ARGUMENT, "oar_order.to must not be set with %s", kind_names[o->kind]);
    if (changes && o->change_count > 0 && o->changes == NULL)
        return oar_failed(OAR_ERR_ARGUMENT, "oar_order.changes is NULL, but change_count is %zu", o->change_count);
    if (changes && cancel != (o->change_count == 0))
        return oar_failed(OAR_ERR_ARGUMENT, cancel ? "change_count must be 0 with OAR_ORDER_CANCEL" : "the request must contain at least one change");
    if (o->change_count > CHANGES_MAX) return oar_failed(OAR_ERR_ARGUMENT, "too many changes (%zu): the maximum is %d", o->change_count, CHANGES_MAX);
    return oar_check_timeout(o->timeout);
}

/* Validates an admin request and converts it into *r, whose body is stored in b. `kind` is the only kind that the
 * calling function accepts, or 0 if it accepts all kinds. */
static oar_status build_request(struct oar_request *r, struct oar_bytes *b, const oar_order *admin, uint32_t kind, enum oar_type type) {
    oar_order o;
    OAR_TRY(oar_struct_copy_in(&o, sizeof o, admin, "oar_order", sizeof o));
    OAR_TRY(check_kind(&o, kind));
    OAR_TRY(check_admin_request(&o));
    if (type == OAR_CLIENT && o.group != 0) return oar_failed(OAR_ERR_ARGUMENT, "group must be 0: a client's group is set by oar_client_open");
    *r = oar_request_without_body(op_of_kind[o.kind], o.group);
    r->to = o.to;
    r->timeout = o.timeout > 0 ? o.timeout : 0;
    if (o.kind == OAR_ORDER_CHANGE || o.kind == OAR_ORDER_PLAN) OAR_TRY(append_changes(b, &o));
    r->body = b->at;
    r->body_len = b->len;
    return OAR_OK;
}

static oar_status request_and_wait(const void *handle, enum oar_type type, const oar_order *admin, uint32_t kind, int64_t timeout, void **result,
                       size_t *result_len) {
    struct oar_request r;
    struct oar_bytes b = {0};
    OAR_TRY(oar_clear_result(result, result_len));
    oar_status status = build_request(&r, &b, admin, kind, type);
    if (status == OAR_OK) status = oar_request_wait(handle, type, &r, timeout, result, result_len);
    oar_bytes_free(&b);
    return status;
}

static oar_status request_async(const void *handle, enum oar_type type, const oar_order *admin, oar_completion_callback callback,
                              void *user_data) {
    struct oar_request r;
    struct oar_bytes b = {0};
    oar_status status = build_request(&r, &b, admin, 0, type);
    if (status == OAR_OK) status = oar_request_async(handle, type, &r, callback, user_data);
    oar_bytes_free(&b);
    return status;
}

static oar_status submit_admin_to_queue(const void *handle, enum oar_type type, const oar_order *admin, oar_queue *queue, uint64_t tag) {
    struct oar_request r;
    struct oar_bytes b = {0};
    oar_status status = build_request(&r, &b, admin, 0, type);
    if (status == OAR_OK) status = oar_request_queued(handle, type, &r, queue, tag);
    oar_bytes_free(&b);
    return status;
}

static oar_status request_start(const void *handle, enum oar_type type, const oar_order *admin, oar_call **call) {
    struct oar_request r;
    struct oar_bytes b = {0};
    if (call != NULL) *call = NULL;
    oar_status status = build_request(&r, &b, admin, 0, type);
    if (status == OAR_OK) status = oar_request_start(handle, type, &r, call);
    oar_bytes_free(&b);
    return status;
}

static oar_status request_transfer(const void *handle, enum oar_type type, uint64_t group, uint64_t to, int64_t timeout) {
    struct oar_request r = oar_request_without_body(OAR_OP_TRANSFER, group);
    r.to = to;
    return oar_request_wait(handle, type, &r, timeout, NULL, NULL);
}

static oar_status request_without_body(const void *handle, enum oar_type type, enum oar_op op, uint64_t group, int64_t timeout, void **result,
                          size_t *result_len) {
    struct oar_request r = oar_request_without_body(op, group);
    return oar_request_wait(handle, type, &r, timeout, result, result_len);
}

/* ---- Servers ---- */

oar_status oar_change_membership(oar_server *server, const oar_order *admin, int64_t timeout, void **result, size_t *result_len) {
    OAR_ENTER();
    return request_and_wait(server, OAR_SERVER, admin, OAR_ORDER_CHANGE, timeout, result, result_len);
}

oar_status oar_plan_membership(oar_server *server, const oar_order *admin, int64_t timeout, void **result, size_t *result_len) {
    OAR_ENTER();
    return request_and_wait(server, OAR_SERVER, admin, OAR_ORDER_PLAN, timeout, result, result_len);
}

oar_status oar_members(oar_server *server, uint64_t group, int64_t timeout, void **result, size_t *result_len) {
    OAR_ENTER();
    return request_without_body(server, OAR_SERVER, OAR_OP_MEMBERS, group, timeout, result, result_len);
}

oar_status oar_transfer_leadership(oar_server *server, uint64_t group, uint64_t to, int64_t timeout) {
    OAR_ENTER();
    return request_transfer(server, OAR_SERVER, group, to, timeout);
}

oar_status oar_step_down(oar_server *server, uint64_t group, int64_t timeout) {
    OAR_ENTER();
    return request_without_body(server, OAR_SERVER, OAR_OP_STEP_DOWN, group, timeout, NULL, NULL);
}

oar_status oar_order_async(oar_server *server, const oar_order *admin, oar_completion_callback callback, void *user_data) {
    OAR_ENTER();
    return request_async(server, OAR_SERVER, admin, callback, user_data);
}

oar_status oar_order_queued(oar_server *server, const oar_order *admin, oar_queue *queue, uint64_t tag) {
    OAR_ENTER();
    return submit_admin_to_queue(server, OAR_SERVER, admin, queue, tag);
}

oar_status oar_order_start(oar_server *server, const oar_order *admin, oar_call **call) {
    OAR_ENTER();
    return request_start(server, OAR_SERVER, admin, call);
}

/* ---- Clients ---- */

oar_status oar_client_change_membership(oar_client *client, const oar_order *admin, int64_t timeout, void **result,
                                        size_t *result_len) {
    OAR_ENTER();
    return request_and_wait(client, OAR_CLIENT, admin, OAR_ORDER_CHANGE, timeout, result, result_len);
}

oar_status oar_client_plan_membership(oar_client *client, const oar_order *admin, int64_t timeout, void **result, size_t *result_len) {
    OAR_ENTER();
    return request_and_wait(client, OAR_CLIENT, admin, OAR_ORDER_PLAN, timeout, result, result_len);
}

oar_status oar_client_members(oar_client *client, int64_t timeout, void **result, size_t *result_len) {
    OAR_ENTER();
    return request_without_body(client, OAR_CLIENT, OAR_OP_MEMBERS, 0, timeout, result, result_len);
}

oar_status oar_client_transfer_leadership(oar_client *client, uint64_t to, int64_t timeout) {
    OAR_ENTER();
    return request_transfer(client, OAR_CLIENT, 0, to, timeout);
}

oar_status oar_client_step_down(oar_client *client, int64_t timeout) {
    OAR_ENTER();
    return request_without_body(client, OAR_CLIENT, OAR_OP_STEP_DOWN, 0, timeout, NULL, NULL);
}

oar_status oar_client_order_async(oar_client *client, const oar_order *admin, oar_completion_callback callback, void *user_data) {
    OAR_ENTER();
    return request_async(client, OAR_CLIENT, admin, callback, user_data);
}

oar_status oar_client_order_queued(oar_client *client, const oar_order *admin, oar_queue *queue, uint64_t tag) {
    OAR_ENTER();
    return submit_admin_to_queue(client, OAR_CLIENT, admin, queue, tag);
}

oar_status oar_client_order_start(oar_client *client, const oar_order *admin, oar_call **call) {
    OAR_ENTER();
    return request_start(client, OAR_CLIENT, admin, call);
}
