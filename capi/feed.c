/* Feeds. A goroutine reads one batch ahead and puts it here, where the application's thread or event loop takes it. A
 * batch leaves the feed only in a call that succeeds, so a timeout cannot lose one. */
#include "internal.h"

#include <unistd.h>

#include "_cgo_export.h"

struct oar_feed_object {
    uintptr_t go;
    pthread_mutex_t mutex;
    pthread_cond_t changed;
    oar_feed_batch ready; /* the next batch, if has_ready is set */
    bool has_ready;
    void *lent;           /* the items of the batch that the application has */
    uint64_t from, chain; /* the position after the last batch that the application has taken */
    oar_status ended;     /* the error that follows the last batch, or OAR_OK */
    char *ended_text;
    uint64_t first;       /* for OAR_ERR_FEED_GONE */
    char *outage;         /* why no server serves the feed, or NULL */
    bool closed;
    int fd;               /* -1 until oar_feed_fd is called */
    bool fd_readable;
};

static bool is_readable(const struct oar_feed_object *f) { return f->has_ready || f->ended != OAR_OK || f->closed; }

/* Wakes the reader after a change. The caller holds the mutex. */
static void notify(struct oar_feed_object *f) {
    pthread_cond_broadcast(&f->changed);
    oar_eventfd_set(f->fd, &f->fd_readable, is_readable(f));
}

void oar_feed_put(struct oar_feed_object *f, oar_feed_item *items, size_t count, size_t bytes, uint64_t from, uint64_t chain) {
    pthread_mutex_lock(&f->mutex);
    f->ready = (oar_feed_batch){.items = items, .count = count, .bytes = bytes, .from = from, .chain = chain};
    f->has_ready = true;
    notify(f);
    pthread_mutex_unlock(&f->mutex);
}

void oar_feed_outage(struct oar_feed_object *f, char *text) {
    pthread_mutex_lock(&f->mutex);
    free(f->outage);
    f->outage = text;
    pthread_mutex_unlock(&f->mutex);
}

void oar_feed_end(struct oar_feed_object *f, oar_status status, char *text, uint64_t first) {
    pthread_mutex_lock(&f->mutex);
    f->ended = status, f->ended_text = text, f->first = first;
    notify(f);
    pthread_mutex_unlock(&f->mutex);
}

static void mark_closed(struct oar_feed_object *f) {
    pthread_mutex_lock(&f->mutex);
    f->closed = true;
    notify(f);
    pthread_mutex_unlock(&f->mutex);
}

static void destroy_feed(struct oar_feed_object *f) {
    if (f->go != 0) (void)OAR_IN_BACKGROUND(oargo_feed_free(f->go, &task));
    if (f->has_ready) free((void *)(uintptr_t)f->ready.items);
    if (f->fd >= 0) (void)close(f->fd);
    free(f->lent);
    free(f->ended_text);
    free(f->outage);
    (void)pthread_cond_destroy(&f->changed);
    (void)pthread_mutex_destroy(&f->mutex);
    oar_release(f, sizeof *f);
}

static oar_status copy_options(oar_feed_options *o, const oar_feed_options *options, enum oar_type type) {
    memset(o, 0, sizeof *o);
    if (options != NULL) OAR_TRY(oar_struct_copy_in(o, sizeof *o, options, "oar_feed_options", sizeof *o));
    if (o->flags & ~(OAR_FEED_WITH_SNAPSHOTS | OAR_FEED_WITH_UNDONE))
        return oar_failed(OAR_ERR_FLAGS, "oar_feed_options.flags (%#x) contains an unknown flag", o->flags);
    if (type == OAR_CLIENT && o->group != 0) return oar_failed(OAR_ERR_ARGUMENT, "group must be 0: a client's group is set by oar_client_open");
    if (o->chain != 0 && o->from == OAR_FEED_NOW) return oar_failed(OAR_ERR_ARGUMENT, "chain must be 0 if `from` is OAR_FEED_NOW");
    if (o->group == 0) o->group = OAR_GROUP_DEFAULT;
    return OAR_OK;
}

static oar_status open_feed(const void *owner, enum oar_type type, const oar_feed_options *options, oar_feed **feed) {
    if (feed == NULL) return oar_failed(OAR_ERR_ARGUMENT, "feed is NULL");
    *feed = NULL;
    oar_feed_options o;
    OAR_TRY(copy_options(&o, options, type));
    OAR_TRY(oar_check_may_wait());
    void *object = oar_handle_enter(owner, type);
    if (object == NULL) return OAR_ERR_HANDLE;
    struct oar_feed_object *f = oar_alloc(sizeof *f);
    oar_status status = OAR_ERR_NO_MEMORY;
    if (f != NULL) {
        f->fd = -1;
        f->from = o.from, f->chain = o.chain;
        (void)pthread_mutex_init(&f->mutex, NULL);
        oar_cond_init(&f->changed);
        status = type == OAR_CLIENT ? OAR_GO(oargo_client_feed(((struct oar_client_object *)object)->go, &o, f, &f->go))
                                    : OAR_GO(oargo_server_feed(((struct oar_server_object *)object)->go, &o, f, &f->go));
    }
    oar_handle_leave(owner);
    if (status == OAR_OK && (*feed = oar_handle_new(OAR_FEED, f)) == NULL) status = OAR_ERR_NO_MEMORY;
    if (status != OAR_OK && f != NULL) destroy_feed(f);
    return status;
}

oar_status oar_server_feed(oar_server *server, const oar_feed_options *options, oar_feed **feed) {
    OAR_ENTER();
    return open_feed(server, OAR_SERVER, options, feed);
}

oar_status oar_client_feed(oar_client *client, const oar_feed_options *options, oar_feed **feed) {
    OAR_ENTER();
    return open_feed(client, OAR_CLIENT, options, feed);
}

static oar_status take_batch(struct oar_feed_object *f, int64_t timeout, oar_feed_batch *batch) {
    struct timespec deadline = oar_deadline(timeout);
    oar_status status = OAR_OK;
    pthread_mutex_lock(&f->mutex);
    free(f->lent);
    f->lent = NULL;
    while (!is_readable(f) && pthread_cond_timedwait(&f->changed, &f->mutex, &deadline) == 0) {}
    batch->from = f->from, batch->chain = f->chain;
    if (f->closed) {
        status = oar_failed(OAR_ERR_CLOSED, "the feed is closed");
    } else if (f->has_ready) {
        *batch = f->ready;
        f->from = batch->from, f->chain = batch->chain;
        f->lent = (void *)(uintptr_t)f->ready.items;
        f->has_ready = false;
        oar_eventfd_set(f->fd, &f->fd_readable, is_readable(f));
    } else if (f->ended != OAR_OK) {
        batch->first = f->first;
        status = oar_failed_because(f->ended, f->ended, f->ended_text);
    } else if (f->outage != NULL) { /* Python logs the text after the colon. */
        status = oar_failed(OAR_ERR_TIMEOUT, "timed out waiting for the feed's next batch: %s", f->outage);
    } else {
        status = oar_name_timeout(oar_failed(OAR_ERR_TIMEOUT, "timed out waiting for the feed's next batch"), timeout);
    }
    pthread_mutex_unlock(&f->mutex);
    if (status == OAR_OK) OAR_GO(oargo_feed_taken(f->go));
    return status;
}

oar_status oar_feed_next(oar_feed *feed, int64_t timeout, oar_feed_batch *out) {
    OAR_ENTER();
    oar_feed_batch batch = {0};
    /* Keep the caller's position, in case the call fails before it reaches the feed. */
    if (out != NULL && out->struct_size >= sizeof batch) batch.from = out->from, batch.chain = out->chain;
    OAR_TRY(oar_struct_copy_out(out, &batch, sizeof batch, "oar_feed_batch", sizeof batch));
    OAR_TRY(oar_check_timeout(timeout));
    OAR_TRY(oar_check_may_wait());
    struct oar_feed_object *f = oar_handle_enter(feed, OAR_FEED);
    if (f == NULL) return OAR_ERR_HANDLE;
    oar_status status = take_batch(f, timeout, &batch);
    oar_handle_leave(feed);
    (void)oar_struct_copy_out(out, &batch, sizeof batch, "oar_feed_batch", sizeof batch);
    return status;
}

oar_status oar_feed_fd(oar_feed *feed, int *fd) {
    OAR_ENTER();
    if (fd == NULL) return oar_failed(OAR_ERR_ARGUMENT, "fd is NULL");
    *fd = -1;
    struct oar_feed_object *f = oar_handle_enter(feed, OAR_FEED);
    if (f == NULL) return OAR_ERR_HANDLE;
    pthread_mutex_lock(&f->mutex);
    oar_status status = oar_eventfd_open(&f->fd);
    oar_eventfd_set(f->fd, &f->fd_readable, is_readable(f));
    *fd = f->fd;
    pthread_mutex_unlock(&f->mutex);
    oar_handle_leave(feed);
    return status;
}

oar_status oar_feed_close(oar_feed *feed) {
    OAR_ENTER();
    struct oar_feed_object *f = oar_handle_enter(feed, OAR_FEED);
    if (f == NULL) return OAR_ERR_HANDLE;
    mark_closed(f);
    OAR_GO(oargo_feed_close(f->go));
    oar_handle_leave(feed);
    return OAR_OK;
}

oar_status oar_feed_free(oar_feed *feed) {
    OAR_ENTER();
    if (feed == NULL) return OAR_OK;
    OAR_TRY(oar_check_may_wait());
    struct oar_feed_object *f = oar_handle_end_begin(feed, OAR_FEED);
    if (f == NULL) return OAR_ERR_HANDLE;
    mark_closed(f);
    oar_handle_end_finish(feed);
    destroy_feed(f);
    return OAR_OK;
}
