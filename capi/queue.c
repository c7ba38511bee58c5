/* Completion queues, in which completed calls wait for an application thread. */
#include "internal.h"

#include <errno.h>
#include <sys/eventfd.h>
#include <unistd.h>

struct oar_queue_object {
    pthread_mutex_t mutex;
    pthread_cond_t changed;
    struct oar_call_object *first, *last; /* completed calls, oldest first */
    struct oar_call_object *taken;        /* the calls that the last oar_queue_next returned */
    size_t pending;                      /* the number of pending calls */
    unsigned waiting;
    int fd;     /* for event loops; -1 until oar_queue_fd is called */
    bool fd_readable; /* fd is readable */
    bool closed;
    bool freed; /* the handle is gone, and only pending calls still refer to the queue */
};

/* Reports whether oar_queue_next would return at once. */
static bool is_readable(const struct oar_queue_object *q) { return q->first != NULL || (q->closed && q->pending == 0); }

/* Keeps fd readable exactly while oar_queue_next would return at once. The caller holds the mutex. The counter of the
 * eventfd is always 0 or 1, so reading and writing it can neither block nor fail. */
static void update_fd(struct oar_queue_object *q) {
    eventfd_t one;
    bool readable = is_readable(q);
    if (q->fd < 0 || q->fd_readable == readable) return;
    (void)(readable ? eventfd_write(q->fd, 1) : eventfd_read(q->fd, &one));
    q->fd_readable = readable;
}

oar_status oar_queue_new(oar_queue **handle) {
    OAR_ENTER();
    if (handle == NULL) return oar_failed(OAR_ERR_ARGUMENT, "queue is NULL");
    *handle = NULL;
    struct oar_queue_object *q = oar_alloc(sizeof *q);
    if (q == NULL) return OAR_ERR_NO_MEMORY;
    q->fd = -1;
    (void)pthread_mutex_init(&q->mutex, NULL);
    oar_cond_init(&q->changed);
    void *h = oar_handle_new(OAR_QUEUE, q);
    if (h == NULL) {
        oar_release(q, sizeof *q);
        return OAR_ERR_NO_MEMORY;
    }
    *handle = h;
    return OAR_OK;
}

oar_status oar_queue_fd(oar_queue *handle, int *fd) {
    OAR_ENTER();
    if (fd == NULL) return oar_failed(OAR_ERR_ARGUMENT, "fd is NULL");
    *fd = -1;
    struct oar_queue_object *q = oar_handle_enter(handle, OAR_QUEUE);
    if (q == NULL) return OAR_ERR_HANDLE;
    oar_status status = OAR_OK;
    pthread_mutex_lock(&q->mutex);
    if (q->fd < 0 && (q->fd = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK)) < 0) {
        status = oar_failed_with(&(struct oar_failure){.status = OAR_ERR_IO, .cause = OAR_ERR_IO, .system_error = errno});
    }
    update_fd(q);
    *fd = q->fd;
    pthread_mutex_unlock(&q->mutex);
    oar_handle_leave(handle);
    return status;
}

static void destroy_queue(struct oar_queue_object *q) {
    (void)pthread_cond_destroy(&q->changed);
    (void)pthread_mutex_destroy(&q->mutex);
    oar_release(q, sizeof *q);
}

static void release_calls(struct oar_call_object *list) {
    while (list != NULL) {
        struct oar_call_object *next = list->next;
        oar_call_unref(list);
        list = next;
    }
}

oar_status oar_queue_add_pending(oar_queue *handle, struct oar_call_object *call) {
    struct oar_queue_object *q = oar_handle_enter(handle, OAR_QUEUE);
    if (q == NULL) return OAR_ERR_HANDLE;
    pthread_mutex_lock(&q->mutex);
    bool closed = q->closed;
    if (!closed) q->pending++;
    pthread_mutex_unlock(&q->mutex);
    call->queue = q;
    oar_handle_leave(handle);
    return closed ? oar_failed(OAR_ERR_CLOSED, "the queue is closed") : OAR_OK;
}

/* Decrements the number of pending calls. Returns true if the caller must now destroy the queue. */
static bool drop_pending(struct oar_queue_object *q) {
    q->pending--;
    return q->freed && q->pending == 0;
}

void oar_queue_remove_pending(struct oar_call_object *call) {
    struct oar_queue_object *q = call->queue;
    pthread_mutex_lock(&q->mutex);
    bool last = drop_pending(q);
    if (q->closed) pthread_cond_broadcast(&q->changed);
    update_fd(q);
    pthread_mutex_unlock(&q->mutex);
    if (last) destroy_queue(q);
}

void oar_queue_put(struct oar_queue_object *q, struct oar_call_object *call) {
    pthread_mutex_lock(&q->mutex);
    bool last = drop_pending(q), freed = q->freed, wake = q->waiting > 0;
    if (!freed) {
        call->next = NULL;
        *(q->first == NULL ? &q->first : &q->last->next) = call;
        q->last = call;
    }
    if (wake) pthread_cond_signal(&q->changed);
    update_fd(q);
    pthread_mutex_unlock(&q->mutex);
    if (freed) oar_call_unref(call);
    if (last) destroy_queue(q);
}

static void copy_completions(struct oar_queue_object *q, unsigned char *at, size_t size, size_t most, size_t *count) {
    size_t n = 0;
    struct oar_call_object **end = &q->taken;
    for (; n < most && q->first != NULL; n++, at += size) {
        struct oar_call_object *call = q->first;
        q->first = call->next;
        call->next = NULL;
        *end = call;
        end = &call->next;
        oar_completion c = call->completion;
        if (c.text == NULL) c.text = c.status == OAR_OK ? "" : oar_status_text(c.status);
        if (c.leader_address == NULL) c.leader_address = "";
        c.struct_size = (uint32_t)size;
        memset(at, 0, size);
        memcpy(at, &c, size < sizeof c ? size : sizeof c);
    }
    *count = n;
}

oar_status oar_queue_next(oar_queue *handle, int64_t timeout, oar_completion *completions, size_t completion_size,
                          size_t most, size_t *count) {
    OAR_ENTER();
    if (count != NULL) *count = 0;
    if (completions == NULL || count == NULL || most == 0)
        return oar_failed(OAR_ERR_ARGUMENT, "completions and count must not be NULL, and `most` must be at least 1");
    if (completion_size < OAR_SIZE_BEFORE(oar_completion, index) || completion_size > 4096 || completion_size % 8 != 0)
        return oar_failed(OAR_ERR_STRUCT_SIZE, "completion_size is %zu, must be sizeof(oar_completion)", completion_size);
    OAR_TRY(oar_check_timeout(timeout));
    OAR_TRY(oar_check_may_wait());
    oar_status status = OAR_OK;
    struct oar_queue_object *q = oar_handle_enter(handle, OAR_QUEUE);
    if (q == NULL) return OAR_ERR_HANDLE;
    struct timespec deadline = oar_deadline(timeout);
    pthread_mutex_lock(&q->mutex);
    struct oar_call_object *old = q->taken;
    q->taken = NULL;
    pthread_mutex_unlock(&q->mutex);
    release_calls(old);
    bool timed_out = false;
    pthread_mutex_lock(&q->mutex);
    q->waiting++;
    while (!is_readable(q) && !timed_out && !q->freed)
        timed_out = pthread_cond_timedwait(&q->changed, &q->mutex, &deadline) != 0;
    q->waiting--;
    if (q->first != NULL) {
        copy_completions(q, (unsigned char *)completions, completion_size, most, count);
    } else {
        status = q->freed || is_readable(q) ? OAR_ERR_CLOSED : OAR_ERR_TIMEOUT;
    }
    update_fd(q);
    pthread_mutex_unlock(&q->mutex);
    oar_handle_leave(handle);
    return status == OAR_OK ? OAR_OK : oar_failed(status, NULL);
}

oar_status oar_queue_close(oar_queue *handle) {
    OAR_ENTER();
    struct oar_queue_object *q = oar_handle_enter(handle, OAR_QUEUE);
    if (q == NULL) return OAR_ERR_HANDLE;
    pthread_mutex_lock(&q->mutex);
    q->closed = true;
    pthread_cond_broadcast(&q->changed);
    update_fd(q);
    pthread_mutex_unlock(&q->mutex);
    oar_handle_leave(handle);
    return OAR_OK;
}

oar_status oar_queue_free(oar_queue *handle) {
    OAR_ENTER();
    if (handle == NULL) return OAR_OK;
    struct oar_queue_object *q = oar_handle_end_begin(handle, OAR_QUEUE);
    if (q == NULL) return OAR_ERR_HANDLE;
    pthread_mutex_lock(&q->mutex);
    q->closed = q->freed = true;
    q->pending++; /* an extra reference keeps the queue alive until this function ends */
    pthread_cond_broadcast(&q->changed);
    pthread_mutex_unlock(&q->mutex);
    oar_handle_end_finish(handle); /* waits for the threads in oar_queue_next and oar_queue_fd */
    pthread_mutex_lock(&q->mutex);
    if (q->fd >= 0) (void)close(q->fd);
    q->fd = -1;
    struct oar_call_object *taken = q->taken, *completed = q->first;
    q->taken = q->first = NULL;
    bool last = drop_pending(q);
    pthread_mutex_unlock(&q->mutex);
    release_calls(taken);
    release_calls(completed);
    if (last) destroy_queue(q);
    return OAR_OK;
}
