/* Proposals, queries, barriers and session requests of servers and clients. A result is returned in one of four ways:
 * by a blocking call, to a callback, to a queue, or through a call handle. */
#include "internal.h"

#include "_cgo_export.h"

static bool changes_state(enum oar_op op) {
    switch (op) {
    case OAR_OP_QUERY:
    case OAR_OP_BARRIER:
    case OAR_OP_PLAN:
    case OAR_OP_MEMBERS: return false;
    default: return true;
    }
}

/* Adds a chain of calls, newest first, to an inbox. If the inbox was empty, no other thread is going to drain it, so
 * this thread calls Go to do so. With `hold`, it only has Go start a timer for that. */
static void push_to_inbox(struct oar_inbox *inbox, enum oar_type type, uintptr_t go, struct oar_call_object *newest,
                       struct oar_call_object *oldest, bool hold) {
    struct oar_call_object *head = atomic_load_explicit(&inbox->pending, memory_order_relaxed);
    do {
        oldest->next = head;
    } while (!atomic_compare_exchange_weak(&inbox->pending, &head, newest));
    if (hold) {
        if (atomic_exchange(&inbox->held, 1) != 0) return;
        if (type == OAR_CLIENT) {
            OAR_GO(oargo_client_hold(go));
        } else {
            OAR_GO(oargo_server_hold(go));
        }
        return;
    }
    if (head != NULL && !atomic_load(&inbox->held)) return;
    if (type == OAR_CLIENT) {
        OAR_GO(oargo_client_drain(go, inbox));
    } else {
        OAR_GO(oargo_server_drain(go, inbox));
    }
}

/* The maximum number of calls that a thread defers before it adds them to the inbox. */
enum { DEFERRED_MAX = 1024 };

static void flush_deferred(struct oar_thread *t, struct oar_inbox *inbox, enum oar_type type, uintptr_t go) {
    struct oar_call_object *newest = t->deferred, *oldest = t->deferred_oldest;
    t->deferred = t->deferred_oldest = NULL;
    t->deferred_count = 0;
    if (newest != NULL) push_to_inbox(inbox, type, go, newest, oldest, false);
}

void oar_inbox_defer(const struct oar_inbox *inbox) {
    struct oar_thread *t = oar_current_thread();
    if (t != NULL) t->deferred_inbox = inbox;
}

void oar_inbox_flush(struct oar_inbox *inbox, enum oar_type type, uintptr_t go) {
    struct oar_thread *t = oar_current_thread();
    if (t == NULL || t->deferred_inbox != inbox) return;
    t->deferred_inbox = NULL;
    flush_deferred(t, inbox, type, go);
}

static void enqueue_call(struct oar_inbox *inbox, enum oar_type type, uintptr_t go, struct oar_call_object *call) {
    struct oar_thread *t = oar_current_thread();
    if (t == NULL || t->deferred_inbox != inbox) {
        push_to_inbox(inbox, type, go, call, call, call->request.more);
        return;
    }
    call->next = t->deferred;
    t->deferred = call;
    if (t->deferred_oldest == NULL) t->deferred_oldest = call;
    if (++t->deferred_count == DEFERRED_MAX) flush_deferred(t, inbox, type, go);
}

/* Counts an asynchronous call against waiting_bytes_max. An application that submits faster than the cluster executes
 * then gets OAR_ERR_BUSY instead of running out of memory. */
static oar_status count_waiting_bytes(struct oar_client_object *c, struct oar_call_object *call) {
    if (c->parent != NULL) c = c->parent;
    unsigned long long before = atomic_fetch_add(&c->waiting_bytes, call->size);
    /* a call above the limit is accepted if it is the only one */
    if (before == 0 || before + call->size <= c->waiting_bytes_max) {
        call->size_counter = &c->waiting_bytes;
        return OAR_OK;
    }
    (void)atomic_fetch_sub(&c->waiting_bytes, call->size);
    return oar_failed(OAR_ERR_BUSY, "too many pending calls: they use %llu of %llu bytes (waiting_bytes_max); retry "
                                    "when some have completed", before, (unsigned long long)c->waiting_bytes_max);
}

/* A closed client completes each call at once. If a callback could submit its call again, that would never end. */
static bool renews_after_close(struct oar_client_object *c, const struct oar_call_object *call) {
    if (c->parent != NULL) c = c->parent;
    if (call->mode != OAR_CALLED_BACK || !atomic_load(&c->inbox.closing)) return false;
    const struct oar_thread *t = oar_current_thread();
    return t == NULL || t->callbacks > 0;
}

oar_status oar_request_submit(void *object, enum oar_type type, const struct oar_request *request,
                              struct oar_call_object *call, bool waits) {
    call->request = *request;
    call->request.body = call->body;
    call->request.body_len = call->body_len;
    call->changes_state = changes_state(request->op);
    call->owner_type = type;
    call->owner = type == OAR_CLIENT ? ((struct oar_client_object *)object)->go : ((struct oar_server_object *)object)->go;
    if (call->mode == OAR_QUEUED && request->op == OAR_OP_QUERY) oar_queue_allow_cancel(call);
    if (type == OAR_CLIENT) {
        struct oar_client_object *c = object;
        if (renews_after_close(c, call)) return oar_failed(OAR_ERR_CLOSED, "the client is closed");
        if (c->parent != NULL) call->request.more = false; /* the inbox of a shard's client has no timer */
        if (!waits) OAR_TRY(count_waiting_bytes(c, call));
        enqueue_call(&c->inbox, type, c->go, call);
        return OAR_OK;
    }
    struct oar_server_object *s = object;
    switch (atomic_load(&s->state)) {
    case OAR_STATE_OPENED: return oar_failed(OAR_ERR_ORDER, "the server was not started; call oar_server_start first");
    case OAR_STATE_CLOSED: return oar_failed(OAR_ERR_CLOSED, "the server is closed");
    default: enqueue_call(&s->inbox, type, s->go, call); return OAR_OK;
    }
}

static void discard_call(struct oar_call_object *call) {
    oar_call_unref(call);
    oar_call_unref(call);
}

/* Up to this size, copying a body costs less than asking Go for the limit. */
enum { UNCHECKED_BYTES_MAX = 1 << 20 };

/* Returns the limit for a command or query, or 0 if it is not known. */
static size_t command_bytes_max(const void *object, enum oar_type type) {
    if (type == OAR_CLIENT) return OAR_GO(oargo_client_command_bytes_max(((const struct oar_client_object *)object)->go));
    return OAR_GO(oargo_server_command_bytes_max(((const struct oar_server_object *)object)->go));
}

struct oar_call_object *oar_request_new_call(const void *object, enum oar_type type, const struct oar_request *request,
                                             enum oar_call_mode mode) {
    const bool has_limit = request->op == OAR_OP_PROPOSE || request->op == OAR_OP_QUERY;
    const bool is_large = request->body != NULL && request->body_len > UNCHECKED_BYTES_MAX;
    const size_t limit = has_limit && is_large ? command_bytes_max(object, type) : 0;
    if (limit == 0 || request->body_len <= limit) return oar_call_new(mode, request->body, request->body_len);
    struct oar_call_object *call = oar_call_new(mode, NULL, 0);
    if (call != NULL) {
        call->oversized_len = request->body_len;
        call->exceeded_limit = limit;
    }
    return call;
}

/* Creates a call for a request. On failure, returns NULL and sets *status. */
static struct oar_call_object *new_call(const void *object, enum oar_type type, const struct oar_request *request,
                                        enum oar_call_mode mode, oar_status *status) {
    struct oar_call_object *call = oar_request_new_call(object, type, request, mode);
    *status = call == NULL ? oar_current_thread()->detail.status : OAR_OK;
    return call;
}

oar_status oar_request_wait(const void *handle, enum oar_type type, const struct oar_request *request, int64_t timeout,
                            void **result, size_t *result_len) {
    uint64_t index = 0;
    return oar_request_wait_indexed(handle, type, request, timeout, result, result_len, &index);
}

oar_status oar_request_wait_indexed(const void *handle, enum oar_type type, const struct oar_request *request, int64_t timeout,
                                    void **result, size_t *result_len, uint64_t *index) {
    OAR_TRY(oar_clear_result(result, result_len));
    if (index == NULL) return oar_failed(OAR_ERR_ARGUMENT, "index is NULL");
    OAR_TRY(oar_check_timeout(timeout));
    OAR_TRY(oar_check_may_wait());
    struct oar_request waited = *request;
    waited.timeout = 0; /* a blocking call uses its timeout argument instead */
    oar_status status;
    void *object = oar_handle_enter(handle, type);
    if (object == NULL) return OAR_ERR_HANDLE;
    if (timeout == 0) {
        oar_handle_leave(handle);
        return oar_failed_because(OAR_ERR_NOT_SENT, OAR_ERR_TIMEOUT, "a timeout of 0 leaves no time to send anything");
    }
    struct oar_call_object *call = new_call(object, type, &waited, OAR_WAITED, &status);
    if (call != NULL && (status = oar_request_submit(object, type, &waited, call, true)) != OAR_OK) {
        discard_call(call);
    } else if (call != NULL) {
        status = oar_call_finish(call, timeout, result, result_len, index);
    }
    oar_handle_leave(handle);
    return status;
}

oar_status oar_request_async(const void *handle, enum oar_type type, const struct oar_request *request,
                                   oar_completion_callback callback, void *user_data) {
    if (callback == NULL) return oar_failed(OAR_ERR_ARGUMENT, "callback is NULL");
    void *object = oar_handle_enter(handle, type);
    if (object == NULL) return OAR_ERR_HANDLE;
    oar_status status;
    struct oar_call_object *call = new_call(object, type, request, OAR_CALLED_BACK, &status);
    if (call != NULL) {
        call->callback = callback;
        call->user_data = user_data;
        status = oar_request_submit(object, type, request, call, false);
        oar_call_unref(call);
        if (status != OAR_OK) oar_call_unref(call);
    }
    oar_handle_leave(handle);
    return status;
}

oar_status oar_request_queued(const void *handle, enum oar_type type, const struct oar_request *request, oar_queue *queue,
                              uint64_t tag) {
    void *object = oar_handle_enter(handle, type);
    if (object == NULL) return OAR_ERR_HANDLE;
    oar_status status;
    struct oar_call_object *call = new_call(object, type, request, OAR_QUEUED, &status);
    if (call != NULL) {
        call->tag = tag;
        if ((status = oar_queue_add_pending(queue, call)) == OAR_OK && (status = oar_request_submit(object, type, request, call, false)) != OAR_OK)
            oar_queue_remove_pending(call);
        oar_call_unref(call);
        if (status != OAR_OK) oar_call_unref(call);
    }
    oar_handle_leave(handle);
    return status;
}

oar_status oar_request_start(const void *handle, enum oar_type type, const struct oar_request *request, oar_call **out) {
    if (out == NULL) return oar_failed(OAR_ERR_ARGUMENT, "call is NULL");
    *out = NULL;
    OAR_TRY(oar_check_may_wait()); /* a callback could not wait for the call, so it may not start one */
    void *object = oar_handle_enter(handle, type);
    if (object == NULL) return OAR_ERR_HANDLE;
    oar_status status;
    struct oar_call_object *call = new_call(object, type, request, OAR_WAITED, &status);
    if (call != NULL) {
        void *h = oar_handle_new(OAR_CALL, call);
        status = h == NULL ? OAR_ERR_NO_MEMORY : oar_request_submit(object, type, request, call, false);
        if (status == OAR_OK) {
            *out = h;
        } else {
            if (h != NULL) (void)oar_handle_end(h, OAR_CALL);
            discard_call(call);
        }
    }
    oar_handle_leave(handle);
    return status;
}

/* ---- Options ---- */

struct oar_request oar_request_without_body(enum oar_op op, uint64_t group) {
    return (struct oar_request){.op = op, .group = group == 0 ? OAR_GROUP_DEFAULT : group, .group_named = group != 0};
}

static oar_status propose_request(struct oar_request *r, const oar_propose_options *options, const void *command, size_t len) {
    oar_propose_options o;
    *r = oar_request_without_body(OAR_OP_PROPOSE, 0);
    r->body = command;
    r->body_len = len;
    if (options == NULL) return OAR_OK;
    OAR_TRY(oar_struct_copy_in(&o, sizeof o, options, "oar_propose_options", OAR_SIZE_BEFORE(oar_propose_options, term)));
    if ((o.flags & ~OAR_PROPOSE_MORE) != 0)
        return oar_failed(OAR_ERR_FLAGS, "oar_propose_options.flags is %#x, but must be 0 or OAR_PROPOSE_MORE", o.flags);
    r->more = o.flags & OAR_PROPOSE_MORE;
    OAR_TRY(oar_check_timeout(o.timeout));
    if (o.group != 0) r->group = o.group;
    r->session = o.session;
    r->sequence = o.sequence;
    r->floor = o.floor;
    r->term = o.term;
    r->timeout = o.timeout > 0 ? o.timeout : 0;
    if (o.session == 0 && (o.sequence != 0 || o.floor != 0))
        return oar_failed(OAR_ERR_ARGUMENT, "sequence and floor must be 0 unless session is set");
    if (o.session != 0 && (o.sequence == 0 || o.floor > o.sequence))
        return oar_failed(OAR_ERR_ARGUMENT, "sequence (%llu) must be at least 1 and not less than floor (%llu)",
                          (unsigned long long)o.sequence, (unsigned long long)o.floor);
    return OAR_OK;
}

static oar_status check_consistency(const oar_query_options *o) {
    if (o->consistency > OAR_BOUNDED)
        return oar_failed(OAR_ERR_UNSUPPORTED, "consistency %u is not supported: use OAR_LINEARIZABLE, OAR_STALE, OAR_LEASE or OAR_BOUNDED",
                          o->consistency);
    if (o->max_age < 0) return oar_failed(OAR_ERR_ARGUMENT, "max_age is %lld, but must not be negative", (long long)o->max_age);
    bool bounds = o->max_age != 0 || o->min_index != 0;
    if (o->consistency != OAR_BOUNDED && bounds) return oar_failed(OAR_ERR_ARGUMENT, "max_age and min_index require consistency OAR_BOUNDED");
    if (o->consistency == OAR_BOUNDED && !bounds)
        return oar_failed(OAR_ERR_ARGUMENT, "OAR_BOUNDED needs max_age or min_index, but neither is set; use OAR_STALE for a read without a limit");
    return OAR_OK;
}

static oar_status query_request(struct oar_request *r, const oar_query_options *options, const void *query, size_t len) {
    oar_query_options o;
    *r = oar_request_without_body(OAR_OP_QUERY, 0);
    r->body = query;
    r->body_len = len;
    if (options == NULL) return OAR_OK;
    OAR_TRY(oar_struct_copy_in(&o, sizeof o, options, "oar_query_options", OAR_SIZE_BEFORE(oar_query_options, max_age)));
    if (o.flags != 0 || o.reserved != 0) return oar_failed(OAR_ERR_FLAGS, "oar_query_options: flags and reserved must be 0");
    OAR_TRY(oar_check_timeout(o.timeout));
    if (o.group != 0) r->group = o.group;
    r->timeout = o.timeout > 0 ? o.timeout : 0;
    r->consistency = o.consistency;
    r->max_age = o.max_age;
    r->min_index = o.min_index;
    return check_consistency(&o);
}

static oar_status check_client_request(const struct oar_request *r, uint64_t group) {
    if (group != 0) return oar_failed(OAR_ERR_ARGUMENT, "group must be 0: a client's group is set by oar_client_open");
    if (r->session != 0) return oar_failed(OAR_ERR_ARGUMENT, "session must be 0: a client manages its own session");
    if (r->term != 0) return oar_failed(OAR_ERR_ARGUMENT, "term must be 0: a client follows the leader, so propose to the server instead");
    return OAR_OK;
}

oar_status oar_client_propose_request(struct oar_request *r, const oar_propose_options *o, const void *command, size_t len) {
    OAR_TRY(propose_request(r, o, command, len));
    return check_client_request(r, o == NULL ? 0 : o->group);
}

oar_status oar_client_query_request(struct oar_request *r, const oar_query_options *o, const void *query, size_t len) {
    OAR_TRY(query_request(r, o, query, len));
    return check_client_request(r, o == NULL ? 0 : o->group);
}

/* ---- Servers ---- */

oar_status oar_propose(oar_server *server, const oar_propose_options *options, const void *command, size_t command_len,
                       int64_t timeout, void **result, size_t *result_len) {
    struct oar_request r;
    OAR_ENTER();
    OAR_TRY(propose_request(&r, options, command, command_len));
    return oar_request_wait(server, OAR_SERVER, &r, timeout, result, result_len);
}

oar_status oar_propose_indexed(oar_server *server, const oar_propose_options *options, const void *command,
                               size_t command_len, int64_t timeout, void **result, size_t *result_len, uint64_t *index) {
    struct oar_request r;
    OAR_ENTER();
    if (index != NULL) *index = 0;
    OAR_TRY(propose_request(&r, options, command, command_len));
    return oar_request_wait_indexed(server, OAR_SERVER, &r, timeout, result, result_len, index);
}

oar_status oar_propose_async(oar_server *server, const oar_propose_options *options, const void *command,
                             size_t command_len, oar_completion_callback callback, void *user_data) {
    struct oar_request r;
    OAR_ENTER();
    OAR_TRY(propose_request(&r, options, command, command_len));
    return oar_request_async(server, OAR_SERVER, &r, callback, user_data);
}

oar_status oar_propose_queued(oar_server *server, const oar_propose_options *options, const void *command,
                              size_t command_len, oar_queue *queue, uint64_t tag) {
    struct oar_request r;
    OAR_ENTER();
    OAR_TRY(propose_request(&r, options, command, command_len));
    return oar_request_queued(server, OAR_SERVER, &r, queue, tag);
}

oar_status oar_propose_start(oar_server *server, const oar_propose_options *options, const void *command,
                             size_t command_len, oar_call **call) {
    struct oar_request r;
    OAR_ENTER();
    OAR_TRY(propose_request(&r, options, command, command_len));
    return oar_request_start(server, OAR_SERVER, &r, call);
}

oar_status oar_query(oar_server *server, const oar_query_options *options, const void *query, size_t query_len,
                     int64_t timeout, void **answer, size_t *answer_len) {
    struct oar_request r;
    OAR_ENTER();
    OAR_TRY(query_request(&r, options, query, query_len));
    return oar_request_wait(server, OAR_SERVER, &r, timeout, answer, answer_len);
}

oar_status oar_query_async(oar_server *server, const oar_query_options *options, const void *query, size_t query_len,
                           oar_completion_callback callback, void *user_data) {
    struct oar_request r;
    OAR_ENTER();
    OAR_TRY(query_request(&r, options, query, query_len));
    return oar_request_async(server, OAR_SERVER, &r, callback, user_data);
}

oar_status oar_query_queued(oar_server *server, const oar_query_options *options, const void *query, size_t query_len,
                            oar_queue *queue, uint64_t tag) {
    struct oar_request r;
    OAR_ENTER();
    OAR_TRY(query_request(&r, options, query, query_len));
    return oar_request_queued(server, OAR_SERVER, &r, queue, tag);
}

oar_status oar_query_start(oar_server *server, const oar_query_options *options, const void *query, size_t query_len,
                           oar_call **call) {
    struct oar_request r;
    OAR_ENTER();
    OAR_TRY(query_request(&r, options, query, query_len));
    return oar_request_start(server, OAR_SERVER, &r, call);
}

oar_status oar_barrier(oar_server *server, uint64_t group, int64_t timeout) {
    OAR_ENTER();
    struct oar_request r = oar_request_without_body(OAR_OP_BARRIER, group);
    return oar_request_wait(server, OAR_SERVER, &r, timeout, NULL, NULL);
}

oar_status oar_barrier_at(oar_server *server, const oar_query_options *options, int64_t timeout) {
    struct oar_request r;
    OAR_ENTER();
    OAR_TRY(query_request(&r, options, NULL, 0));
    r.op = OAR_OP_BARRIER;
    return oar_request_wait(server, OAR_SERVER, &r, timeout, NULL, NULL);
}

oar_status oar_session_open(oar_server *server, uint64_t group, int64_t timeout, uint64_t *session) {
    OAR_ENTER();
    if (session == NULL) return oar_failed(OAR_ERR_ARGUMENT, "session is NULL");
    *session = 0;
    struct oar_request r = oar_request_without_body(OAR_OP_SESSION_OPEN, group);
    void *result = NULL;
    size_t result_len = 0;
    OAR_TRY(oar_request_wait(server, OAR_SERVER, &r, timeout, &result, &result_len));
    oar_status status = result_len == sizeof *session ? OAR_OK : oar_failed(OAR_ERR_INTERNAL, "the returned session id is %zu bytes long, expected 8", result_len);
    if (status == OAR_OK) memcpy(session, result, sizeof *session);
    free(result);
    return status;
}

static oar_status session_request(oar_server *server, enum oar_op op, uint64_t group, uint64_t session, int64_t timeout) {
    if (session == 0) return oar_failed(OAR_ERR_ARGUMENT, "the session id must not be 0");
    struct oar_request r = oar_request_without_body(op, group);
    r.session = session;
    return oar_request_wait(server, OAR_SERVER, &r, timeout, NULL, NULL);
}

oar_status oar_session_keep(oar_server *server, uint64_t group, uint64_t id, int64_t timeout) {
    OAR_ENTER();
    return session_request(server, OAR_OP_SESSION_KEEP, group, id, timeout);
}

oar_status oar_session_close(oar_server *server, uint64_t group, uint64_t id, int64_t timeout) {
    OAR_ENTER();
    return session_request(server, OAR_OP_SESSION_CLOSE, group, id, timeout);
}

/* ---- Clients ---- */

oar_status oar_client_propose(oar_client *client, const oar_propose_options *options, const void *command,
                              size_t command_len, int64_t timeout, void **result, size_t *result_len) {
    struct oar_request r;
    OAR_ENTER();
    OAR_TRY(oar_client_propose_request(&r, options, command, command_len));
    return oar_request_wait(client, OAR_CLIENT, &r, timeout, result, result_len);
}

oar_status oar_client_propose_indexed(oar_client *client, const oar_propose_options *options, const void *command,
                                      size_t command_len, int64_t timeout, void **result, size_t *result_len, uint64_t *index) {
    struct oar_request r;
    OAR_ENTER();
    if (index != NULL) *index = 0;
    OAR_TRY(oar_client_propose_request(&r, options, command, command_len));
    return oar_request_wait_indexed(client, OAR_CLIENT, &r, timeout, result, result_len, index);
}

oar_status oar_client_propose_async(oar_client *client, const oar_propose_options *options, const void *command,
                                    size_t command_len, oar_completion_callback callback, void *user_data) {
    struct oar_request r;
    OAR_ENTER();
    OAR_TRY(oar_client_propose_request(&r, options, command, command_len));
    return oar_request_async(client, OAR_CLIENT, &r, callback, user_data);
}

oar_status oar_client_propose_queued(oar_client *client, const oar_propose_options *options, const void *command,
                                     size_t command_len, oar_queue *queue, uint64_t tag) {
    struct oar_request r;
    OAR_ENTER();
    OAR_TRY(oar_client_propose_request(&r, options, command, command_len));
    return oar_request_queued(client, OAR_CLIENT, &r, queue, tag);
}

oar_status oar_client_propose_start(oar_client *client, const oar_propose_options *options, const void *command,
                                    size_t command_len, oar_call **call) {
    struct oar_request r;
    OAR_ENTER();
    OAR_TRY(oar_client_propose_request(&r, options, command, command_len));
    return oar_request_start(client, OAR_CLIENT, &r, call);
}

oar_status oar_client_query(oar_client *client, const oar_query_options *options, const void *query, size_t query_len,
                            int64_t timeout, void **answer, size_t *answer_len) {
    struct oar_request r;
    OAR_ENTER();
    OAR_TRY(oar_client_query_request(&r, options, query, query_len));
    return oar_request_wait(client, OAR_CLIENT, &r, timeout, answer, answer_len);
}

oar_status oar_client_query_async(oar_client *client, const oar_query_options *options, const void *query,
                                  size_t query_len, oar_completion_callback callback, void *user_data) {
    struct oar_request r;
    OAR_ENTER();
    OAR_TRY(oar_client_query_request(&r, options, query, query_len));
    return oar_request_async(client, OAR_CLIENT, &r, callback, user_data);
}

oar_status oar_client_query_queued(oar_client *client, const oar_query_options *options, const void *query,
                                   size_t query_len, oar_queue *queue, uint64_t tag) {
    struct oar_request r;
    OAR_ENTER();
    OAR_TRY(oar_client_query_request(&r, options, query, query_len));
    return oar_request_queued(client, OAR_CLIENT, &r, queue, tag);
}

oar_status oar_client_query_start(oar_client *client, const oar_query_options *options, const void *query,
                                  size_t query_len, oar_call **call) {
    struct oar_request r;
    OAR_ENTER();
    OAR_TRY(oar_client_query_request(&r, options, query, query_len));
    return oar_request_start(client, OAR_CLIENT, &r, call);
}

oar_status oar_client_barrier(oar_client *client, int64_t timeout) {
    OAR_ENTER();
    struct oar_request r = oar_request_without_body(OAR_OP_BARRIER, 0);
    return oar_request_wait(client, OAR_CLIENT, &r, timeout, NULL, NULL);
}
