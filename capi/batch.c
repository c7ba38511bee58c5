/* Submitting many calls of a client at once. An event loop typically does this at the end of each iteration. */
#include "internal.h"

static void discard_calls(struct oar_call_object *list, bool registered) {
    while (list != NULL) {
        struct oar_call_object *next = list->next;
        if (registered) oar_queue_remove_pending(list);
        oar_call_unref(list);
        oar_call_unref(list);
        list = next;
    }
}

/* Creates a list of all the calls, in order. On failure, it creates none. */
static oar_status new_calls(const struct oar_client_object *c, const struct oar_request *request, const void *bodies,
                            const size_t *lengths, size_t count, oar_queue *queue, uint64_t tag, struct oar_call_object **calls) {
    struct oar_request one = *request;
    struct oar_call_object **end = calls;
    const unsigned char *at = bodies;
    for (size_t i = 0; i < count; i++) {
        one.body = at;
        one.body_len = lengths[i];
        struct oar_call_object *call = oar_request_new_call(c, OAR_CLIENT, &one, OAR_QUEUED);
        oar_status status = call == NULL ? oar_current_thread()->detail.status : oar_queue_add_pending(queue, call);
        if (status != OAR_OK) {
            discard_calls(*calls, true);
            discard_calls(call, false);
            *calls = NULL;
            return status;
        }
        call->tag = tag + i;
        *end = call;
        end = &call->next;
        at += lengths[i];
    }
    return OAR_OK;
}

/* Completes a rejected call with this thread's last error message. */
static void fail_with_last_error(struct oar_call_object *call, oar_status status) {
    const struct oar_thread *t = oar_current_thread();
    struct oar_failure f = {.status = status, .cause = status};
    if (t != NULL && t->text != NULL) {
        f.text = t->text;
        f.text_len = strlen(t->text);
    }
    oar_call_fail(call, &f);
}

static void submit_calls(struct oar_client_object *c, const struct oar_request *request, struct oar_call_object *calls) {
    const struct oar_thread *t = oar_current_thread();
    bool defer = t != NULL && t->deferred_inbox == NULL; /* inside a completion callback, calls are already deferred */
    if (defer) oar_inbox_defer(&c->inbox);
    while (calls != NULL) {
        struct oar_call_object *call = calls;
        calls = call->next;
        oar_status status = oar_request_submit(c, OAR_CLIENT, request, call, false);
        if (status != OAR_OK) fail_with_last_error(call, status);
        oar_call_unref(call);
    }
    if (defer) oar_inbox_flush(&c->inbox, OAR_CLIENT, c->go);
}

static oar_status submit_batch(const oar_client *client, const struct oar_request *request, const void *bodies, const size_t *lengths,
                        size_t count, oar_queue *queue, uint64_t tag) {
    if (lengths == NULL && count > 0) return oar_failed(OAR_ERR_ARGUMENT, "lengths is NULL");
    struct oar_client_object *c = oar_handle_enter(client, OAR_CLIENT);
    if (c == NULL) return OAR_ERR_HANDLE;
    struct oar_call_object *calls = NULL;
    oar_status status = new_calls(c, request, bodies, lengths, count, queue, tag, &calls);
    if (status == OAR_OK) submit_calls(c, request, calls);
    oar_handle_leave(client);
    return status;
}

oar_status oar_client_propose_batch(oar_client *client, const oar_propose_options *options, const void *commands,
                                    const size_t *lengths, size_t count, oar_queue *queue, uint64_t tag) {
    struct oar_request r;
    OAR_ENTER();
    OAR_TRY(oar_client_propose_request(&r, options, NULL, 0));
    return submit_batch(client, &r, commands, lengths, count, queue, tag);
}

oar_status oar_client_query_batch(oar_client *client, const oar_query_options *options, const void *queries,
                                  const size_t *lengths, size_t count, oar_queue *queue, uint64_t tag) {
    struct oar_request r;
    OAR_ENTER();
    OAR_TRY(oar_client_query_request(&r, options, NULL, 0));
    return submit_batch(client, &r, queries, lengths, count, queue, tag);
}
