/* Pending calls, and the delivery of their results to a waiting thread, a callback or a queue. */
#include "internal.h"

#include <errno.h>

#include "_cgo_export.h"

atomic_uint oar_pending_calls;

struct oar_call_object *oar_call_new(enum oar_call_mode mode, const void *body, size_t body_len) {
    if (body == NULL && body_len > 0) {
        oar_failed(OAR_ERR_ARGUMENT, "the data pointer is NULL, but its length is %zu", body_len);
        return NULL;
    }
    size_t size = sizeof(struct oar_call_object) + body_len;
    struct oar_call_object *call = oar_alloc_raw(size);
    if (call == NULL) return NULL;
    memset(call, 0, sizeof *call);
    call->size = size;
    call->refs = 2;
    call->mode = mode;
    call->body_len = body_len;
    if (body_len > 0) memcpy(call->body, body, body_len);
    call->completion.struct_size = sizeof call->completion;
    atomic_fetch_add(&oar_pending_calls, 1);
    return call;
}

void oar_call_unref(struct oar_call_object *call) {
    if (atomic_fetch_sub(&call->refs, 1) != 1) return;
    free((void *)(uintptr_t)call->completion.result);
    free((void *)(uintptr_t)call->completion.text);
    free((void *)(uintptr_t)call->completion.leader_address);
    atomic_fetch_sub(&oar_pending_calls, 1);
    oar_release(call, call->size);
}

static char *copy_string(const char *text, size_t len) {
    if (text == NULL || len == 0) return NULL;
    return strndup(text, len); /* if this fails, the status's default text is used */
}

/* Delivers a completion. For a callback, the caller keeps ownership of the result and the messages. Otherwise the call
 * takes ownership of them. */
static void deliver_completion(struct oar_call_object *call, oar_completion *c) {
    if (call->size_counter != NULL) (void)atomic_fetch_sub(call->size_counter, call->size);
    if (call->mode == OAR_CALLED_BACK) {
        oar_callback_enter();
        call->callback(call->user_data, c);
        free(oar_callback_leave());
        oar_call_unref(call);
        return;
    }
    call->completion = *c;
    if (call->mode == OAR_QUEUED) {
        oar_queue_put(call->queue, call);
        return;
    }
    atomic_store(&call->completed, true);
    oar_semaphore_post(&call->done);
    oar_call_unref(call);
}

/* Completes a call with its result. A callback borrows the result if a zero byte already follows it. */
static void succeed(struct oar_call_object *call, const void *result, size_t result_len, bool has_zero, uint64_t index) {
    const bool is_callback = call->mode == OAR_CALLED_BACK;
    oar_completion c = call->completion;
    char *copy = NULL;
    c.index = index;
    c.text = c.leader_address = is_callback ? "" : NULL;
    c.result_len = result_len;
    c.result = result_len == 0 ? NULL : result;
    if (result_len > 0 && !(is_callback && has_zero)) {
        c.result = copy = malloc(result_len + 1);
        if (copy != NULL) {
            oar_copy_with_zero(copy, result, result_len);
        } else { /* The command was executed, but there is no memory to return its result. */
            c.result_len = 0;
            c.status = call->changes_state ? OAR_ERR_UNKNOWN : OAR_ERR_NO_MEMORY;
            c.cause = OAR_ERR_NO_MEMORY;
            c.class_bits = oar_class_of(c.status, c.cause);
        }
    }
    deliver_completion(call, &c);
    if (is_callback) free(copy);
}

void oar_call_succeed(struct oar_call_object *call, const void *result, size_t result_len, uint64_t index) {
    succeed(call, result, result_len, false, index);
}

void oar_calls_succeed(const struct oar_answer *answers, size_t count, struct oar_inbox *inbox, enum oar_type type,
                       uintptr_t go) {
    oar_inbox_defer(inbox);
    for (size_t i = 0; i < count; i++)
        succeed(answers[i].call, answers[i].result, answers[i].result_len, true, answers[i].index);
    oar_inbox_flush(inbox, type, go);
}

void oar_call_fail(struct oar_call_object *call, const struct oar_failure *f) {
    oar_completion c = call->completion;
    c.status = f->status;
    c.cause = f->cause;
    c.class_bits = oar_class_of(f->status, f->cause);
    c.leader = f->leader;
    c.system_error = f->system_error;
    c.index = f->index;
    char *text = copy_string(f->text, f->text_len), *address = copy_string(f->address, f->address_len);
    if (f->cause == OAR_ERR_TIMEOUT && call->request.timeout > 0) {
        char *longer = oar_text_with_timeout(text == NULL ? oar_status_text(c.status) : text, call->request.timeout);
        free(text);
        text = longer;
    }
    c.text = text;
    c.leader_address = address;
    bool free_here = call->mode == OAR_CALLED_BACK;
    if (free_here && text == NULL) c.text = oar_status_text(c.status);
    if (free_here && address == NULL) c.leader_address = "";
    deliver_completion(call, &c);
    if (free_here) {
        free(text);
        free(address);
    }
}

oar_status oar_clear_result(void **result, size_t *result_len) {
    if (result != NULL) *result = NULL;
    if (result_len != NULL) *result_len = 0;
    return (result == NULL) == (result_len == NULL) ? OAR_OK : oar_failed(OAR_ERR_ARGUMENT, "the result and length output pointers must both be set or both be NULL");
}

bool oar_call_await(struct oar_call_object *call, const struct timespec *deadline, bool interruptible, bool *interrupted) {
    for (;;) {
        int error = oar_semaphore_wait(&call->done, deadline);
        if (error == 0) return true;
        if (error == EINTR && !interruptible) continue;
        *interrupted = error == EINTR;
        return false;
    }
}

oar_status oar_call_result(struct oar_call_object *call, void **result, size_t *result_len) {
    oar_completion *c = &call->completion;
    if (c->status != OAR_OK) {
        struct oar_failure f = {.status = c->status, .cause = c->cause, .text = c->text, .leader = c->leader,
                                .address = c->leader_address, .system_error = c->system_error};
        if (f.text != NULL) f.text_len = strlen(f.text);
        if (f.address != NULL) f.address_len = strlen(f.address);
        return oar_failed_with(&f);
    }
    if (result != NULL) {
        *result = (void *)(uintptr_t)c->result;
        *result_len = c->result_len;
        c->result = NULL;
    }
    return OAR_OK;
}

void oar_call_abandon(struct oar_call_object *call, oar_status cause) {
    int none = 0;
    if (!atomic_compare_exchange_strong(&call->abandoned_with, &none, cause)) return;
    if (call->owner_type == OAR_CLIENT) {
        OAR_GO(oargo_client_cancel(call->owner, call));
    } else if (call->request.op == OAR_OP_QUERY) {
        OAR_GO(oargo_server_cancel(call->owner, call));
    }
}

/* Returns the error for a server's call whose timeout has expired. A proposal continues without its caller. */
static oar_status timeout_error(const struct oar_call_object *call) {
    if (!call->changes_state) return oar_failed(OAR_ERR_TIMEOUT, "timed out before the answer arrived");
    return oar_failed_because(OAR_ERR_UNKNOWN, OAR_ERR_TIMEOUT, "timed out before the result arrived; the request may "
                                                           "have been executed, or may still be");
}

oar_status oar_call_finish(struct oar_call_object *call, int64_t timeout, void **result, size_t *result_len, uint64_t *index) {
    struct timespec deadline = oar_deadline(timeout);
    bool interrupted = false;
    oar_status status;
    bool completed = oar_call_await(call, &deadline, false, &interrupted);
    if (!completed) oar_call_abandon(call, OAR_ERR_TIMEOUT);
    if (!completed && call->owner_type == OAR_CLIENT) {
        /* Wait for the client, because only it knows whether the request was sent. It completes a cancelled call at
         * once. */
        deadline = oar_deadline(-1);
        completed = oar_call_await(call, &deadline, false, &interrupted);
    }
    if (completed) {
        status = oar_call_result(call, result, result_len);
        *index = call->completion.index;
    } else {
        status = timeout_error(call);
    }
    oar_call_unref(call);
    return oar_name_timeout(status, timeout);
}

/* ---- Call handles ---- */

/* Cancels a call and wakes the threads that wait for it. */
static void cancel_call(struct oar_call_object *call) {
    if (atomic_load(&call->completed)) return;
    oar_call_abandon(call, OAR_ERR_CANCELLED);
    /* Wake the waiting thread here for a server's call. Unlike a client, a server does not complete a cancelled
     * call. */
    if (call->owner_type == OAR_SERVER && !atomic_load(&call->completed) && !atomic_exchange(&call->cancelled, true))
        oar_semaphore_post(&call->done);
}

/* Returns the error for a server's call that was cancelled. */
static oar_status cancellation_error(const struct oar_call_object *call) {
    return oar_failed_because(call->changes_state ? OAR_ERR_UNKNOWN : OAR_ERR_NOT_SENT, OAR_ERR_CANCELLED,
                         "the call was cancelled before its result arrived");
}

oar_status oar_call_wait(oar_call *handle, int64_t timeout, void **result, size_t *result_len) {
    OAR_ENTER();
    OAR_TRY(oar_clear_result(result, result_len));
    OAR_TRY(oar_check_timeout(timeout));
    OAR_TRY(oar_check_may_wait());
    oar_status status;
    struct oar_call_object *call = oar_handle_enter(handle, OAR_CALL);
    if (call == NULL) return OAR_ERR_HANDLE;
    struct timespec deadline = oar_deadline(timeout);
    bool interrupted = false;
    if (!oar_call_await(call, &deadline, true, &interrupted)) {
        status = oar_failed_because(OAR_ERR_PENDING, interrupted ? OAR_ERR_INTERRUPTED : OAR_ERR_TIMEOUT,
                               "no result yet: the call is still in progress");
        status = oar_name_timeout(status, timeout);
    } else {
        if (!atomic_load(&call->completed)) {
            status = cancellation_error(call);
        } else if (call->taken) {
            status = oar_failed(OAR_ERR_ORDER, "the result of this call was already returned");
        } else {
            call->taken = true; /* no lock is needed: the semaphore admits one thread at a time */
            status = oar_call_result(call, result, result_len);
        }
        oar_semaphore_post(&call->done);
    }
    oar_handle_leave(handle);
    return status;
}

oar_status oar_call_index(oar_call *handle, uint64_t *index) {
    OAR_ENTER();
    if (index == NULL) return oar_failed(OAR_ERR_ARGUMENT, "index is NULL");
    *index = 0;
    struct oar_call_object *call = oar_handle_enter(handle, OAR_CALL);
    if (call == NULL) return OAR_ERR_HANDLE;
    bool completed = atomic_load(&call->completed);
    if (completed) *index = call->completion.index;
    oar_handle_leave(handle);
    return completed ? OAR_OK : oar_failed(OAR_ERR_ORDER, "the call has not completed: call oar_call_wait first");
}

oar_status oar_call_cancel(oar_call *handle) {
    OAR_ENTER();
    struct oar_call_object *call = oar_handle_enter(handle, OAR_CALL);
    if (call == NULL) return OAR_ERR_HANDLE;
    cancel_call(call);
    oar_handle_leave(handle);
    return OAR_OK;
}

oar_status oar_call_free(oar_call *handle) {
    OAR_ENTER();
    if (handle == NULL) return OAR_OK;
    struct oar_call_object *call = oar_handle_end_begin(handle, OAR_CALL);
    if (call == NULL) return OAR_ERR_HANDLE;
    cancel_call(call); /* wakes the threads in oar_call_wait */
    oar_handle_end_finish(handle);
    oar_call_unref(call);
    return OAR_OK;
}
