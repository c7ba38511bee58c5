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
    /* The pending reads by their tags: a hash table with 2^bucket_bits chains. */
    struct oar_call_object **buckets;
    unsigned bucket_bits;
    size_t reads;
    unsigned waiting;
    int fd;     /* for event loops; -1 until oar_queue_fd is called */
    bool fd_readable; /* fd is readable */
    bool closed;
    bool freed; /* the handle is gone, and only pending calls still refer to the queue */
};

/* Reports whether oar_queue_next would return at once. */
static bool is_readable(const struct oar_queue_object *q) { return q->first != NULL || (q->closed && q->pending == 0); }

oar_status oar_eventfd_open(int *fd) {
    if (*fd >= 0 || (*fd = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK)) >= 0) return OAR_OK;
    return oar_failed_with(&(struct oar_failure){.status = OAR_ERR_IO, .cause = OAR_ERR_IO, .system_error = errno});
}

/* The counter of the eventfd is always 0 or 1, so reading and writing it can neither block nor fail. */
void oar_eventfd_set(int fd, bool *is_readable, bool readable) {
    eventfd_t one;
    if (fd < 0 || *is_readable == readable) return;
    (void)(readable ? eventfd_write(fd, 1) : eventfd_read(fd, &one));
    *is_readable = readable;
}

/* Keeps fd readable exactly while oar_queue_next would return at once. The caller holds the mutex. */
static void update_fd(struct oar_queue_object *q) { oar_eventfd_set(q->fd, &q->fd_readable, is_readable(q)); }

/* ---- The table of pending reads. The caller of these functions holds the mutex. ---- */

enum { BUCKET_BITS_MIN = 4 };

static struct oar_call_object **bucket_of(const struct oar_queue_object *q, uint64_t tag) {
    return &q->buckets[tag * 0x9e3779b97f4a7c15u >> (64 - q->bucket_bits)]; /* tags are often counters or addresses */
}

static void link_read(struct oar_queue_object *q, struct oar_call_object *call) {
    struct oar_call_object **bucket = bucket_of(q, call->tag);
    if ((call->same_bucket = *bucket) != NULL) call->same_bucket->same_bucket_link = &call->same_bucket;
    call->same_bucket_link = bucket;
    *bucket = call;
}

static void unlink_read(struct oar_queue_object *q, struct oar_call_object *call) {
    if (call->same_bucket_link == NULL) return;
    if ((*call->same_bucket_link = call->same_bucket) != NULL) call->same_bucket->same_bucket_link = call->same_bucket_link;
    call->same_bucket_link = NULL;
    q->reads--;
}

/* Doubles the table. Without memory for that, the table still works, with longer chains. */
static void grow_table(struct oar_queue_object *q) {
    size_t count = (size_t)1 << q->bucket_bits;
    struct oar_call_object **old = q->buckets, **larger = calloc(2 * count, sizeof *larger);
    if (larger == NULL) return;
    q->buckets = larger;
    q->bucket_bits++;
    for (size_t i = 0; i < count; i++)
        for (struct oar_call_object *call = old[i], *next; call != NULL; call = next) {
            next = call->same_bucket;
            link_read(q, call);
        }
    free(old);
}

/* Moves a pending read from the table to the front of a list, and takes a reference to it. */
static void take_read(struct oar_queue_object *q, struct oar_call_object *call, struct oar_call_object **list) {
    unlink_read(q, call);
    atomic_fetch_add(&call->refs, 1);
    call->same_bucket = *list;
    *list = call;
}

/* ---- Queues ---- */

/* Cancels the calls that take_read has listed. The caller must not hold the mutex, because the calls complete. */
static void cancel_reads(struct oar_call_object *list) {
    while (list != NULL) {
        struct oar_call_object *next = list->same_bucket;
        oar_call_abandon(list, OAR_ERR_CANCELLED);
        oar_call_unref(list);
        list = next;
    }
}

static void destroy_queue(struct oar_queue_object *q) {
    (void)pthread_cond_destroy(&q->changed);
    (void)pthread_mutex_destroy(&q->mutex);
    free(q->buckets);
    oar_release(q, sizeof *q);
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
    q->bucket_bits = BUCKET_BITS_MIN;
    q->buckets = calloc((size_t)1 << q->bucket_bits, sizeof *q->buckets);
    void *h = q->buckets == NULL ? NULL : oar_handle_new(OAR_QUEUE, q);
    if (h == NULL) {
        destroy_queue(q);
        return oar_failed(OAR_ERR_NO_MEMORY, NULL);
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
    pthread_mutex_lock(&q->mutex);
    oar_status status = oar_eventfd_open(&q->fd);
    update_fd(q);
    *fd = q->fd;
    pthread_mutex_unlock(&q->mutex);
    oar_handle_leave(handle);
    return status;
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

void oar_queue_allow_cancel(struct oar_call_object *call) {
    struct oar_queue_object *q = call->queue;
    pthread_mutex_lock(&q->mutex);
    if (++q->reads > (size_t)1 << q->bucket_bits) grow_table(q);
    link_read(q, call);
    if (q->freed) atomic_store(&call->abandoned_with, OAR_ERR_CANCELLED); /* oar_queue_free has missed this call */
    pthread_mutex_unlock(&q->mutex);
}

oar_status oar_queue_cancel(oar_queue *handle, uint64_t tag) {
    OAR_ENTER();
    struct oar_queue_object *q = oar_handle_enter(handle, OAR_QUEUE);
    if (q == NULL) return OAR_ERR_HANDLE;
    struct oar_call_object *found = NULL;
    pthread_mutex_lock(&q->mutex);
    for (struct oar_call_object *call = *bucket_of(q, tag), *next; call != NULL; call = next) {
        next = call->same_bucket;
        if (call->tag == tag) take_read(q, call, &found);
    }
    pthread_mutex_unlock(&q->mutex);
    oar_handle_leave(handle);
    cancel_reads(found);
    return OAR_OK;
}

/* Decrements the number of pending calls. Returns true if the caller must now destroy the queue. */
static bool drop_pending(struct oar_queue_object *q) {
    q->pending--;
    return q->freed && q->pending == 0;
}

void oar_queue_remove_pending(struct oar_call_object *call) {
    struct oar_queue_object *q = call->queue;
    pthread_mutex_lock(&q->mutex);
    unlink_read(q, call);
    bool last = drop_pending(q);
    if (q->closed) pthread_cond_broadcast(&q->changed);
    update_fd(q);
    pthread_mutex_unlock(&q->mutex);
    if (last) destroy_queue(q);
}

void oar_queue_put(struct oar_queue_object *q, struct oar_call_object *call) {
    pthread_mutex_lock(&q->mutex);
    unlink_read(q, call);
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
        c.tag = call->tag;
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
    return status == OAR_OK ? OAR_OK : oar_name_timeout(oar_failed(status, NULL), timeout);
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
    /* Collect the pending reads to cancel them: they could wait for ever, and nobody would receive their results. */
    struct oar_call_object *reads = NULL;
    for (size_t i = 0; i < (size_t)1 << q->bucket_bits; i++)
        while (q->buckets[i] != NULL) take_read(q, q->buckets[i], &reads);
    bool last = drop_pending(q);
    pthread_mutex_unlock(&q->mutex);
    cancel_reads(reads);
    release_calls(taken);
    release_calls(completed);
    if (last) destroy_queue(q);
    return OAR_OK;
}
