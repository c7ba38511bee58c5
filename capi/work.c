/* Pull mode: the queue in which work items wait for application threads. */
#include "internal.h"

#include "_cgo_export.h"

/* A thread in oar_work_next. Each has its own condition, so that an item wakes no thread that cannot take it. */
struct oar_idle_worker {
    struct oar_idle_worker *next;
    uint32_t kinds;
    pthread_cond_t changed;
};

/* The caller holds the mutex. */
static void wake_workers(struct oar_work_queue *q, uint32_t kinds) {
    for (struct oar_idle_worker *w = q->idle; w != NULL; w = w->next)
        if (w->kinds & kinds) pthread_cond_signal(&w->changed);
}

struct oar_work_queue *oar_work_queue_new(void) {
    struct oar_work_queue *q = oar_alloc(sizeof *q);
    if (q == NULL) return NULL;
    (void)pthread_mutex_init(&q->mutex, NULL);
    q->end = &q->first;
    return q;
}

/* Frees an item that is in no queue, and fails it. */
static void discard_item(struct oar_work_item *item) {
    if (item->go != 0) OAR_GO(oargo_work_done(item->go, OAR_ERR_CLOSED, NULL, 0, NULL, &item->outcomes));
    oar_bytes_free(&item->outcomes);
    oar_release(item, sizeof *item);
}

void oar_work_queue_free(struct oar_work_queue *q) {
    if (q == NULL) return;
    while (q->first != NULL) {
        struct oar_work_item *next = q->first->next;
        discard_item(q->first);
        q->first = next;
    }
    (void)pthread_mutex_destroy(&q->mutex);
    oar_release(q, sizeof *q);
}

oar_status oar_check_pull_flags(uint32_t flags) {
    if ((flags & OAR_PULL_SYNC) && (flags & (OAR_PULL_DURABLE | OAR_PULL_NO_SNAPSHOTS)) != OAR_PULL_DURABLE)
        return oar_failed(OAR_ERR_FLAGS, "OAR_PULL_SYNC requires OAR_PULL_DURABLE and snapshots");
    if ((flags & OAR_PULL_PARTIAL) && (flags & OAR_PULL_DURABLE))
        return oar_failed(OAR_ERR_FLAGS, "OAR_PULL_PARTIAL cannot be combined with OAR_PULL_DURABLE");
    if ((flags & OAR_PULL_QUERY_BATCH) && (flags & OAR_PULL_CONCURRENT_QUERIES))
        return oar_failed(OAR_ERR_FLAGS, "OAR_PULL_QUERY_BATCH cannot be combined with OAR_PULL_CONCURRENT_QUERIES");
    return OAR_OK;
}

static oar_status not_pull_mode_error(void) {
    return oar_failed(OAR_ERR_ORDER, "this function requires OAR_SERVER_PULL, but the server was opened with callbacks");
}

/* Reports whether items of this kind are failed instead of handed out. A closed queue still hands out the items with
 * which the application frees captured states and state machines. An abandoned queue hands out nothing. */
static bool rejects_kind(const struct oar_work_queue *q, uint32_t kind) {
    return q->abandoned || (q->closed && kind != OAR_WORK_SNAPSHOT_RELEASE && kind != OAR_WORK_DESTROY);
}

/* Removes the item to which `link` points. The caller holds the mutex. */
static struct oar_work_item *unlink_item(struct oar_work_queue *q, struct oar_work_item **link) {
    struct oar_work_item *item = *link;
    if ((*link = item->next) == NULL) q->end = link;
    return item;
}

uint64_t oar_work_push(struct oar_work_queue *q, const struct oar_work_item *item) {
    struct oar_work_item *queued = oar_alloc(sizeof *queued);
    if (queued == NULL) return 0;
    *queued = *item;
    queued->next = NULL;
    queued->work.struct_size = sizeof queued->work;
    if (queued->work.kind == OAR_WORK_SNAPSHOT_WRITE) queued->work.writer = &queued->writer;
    if (queued->work.kind == OAR_WORK_RESTORE) queued->work.reader = &queued->reader;
    pthread_mutex_lock(&q->mutex);
    uint64_t id = queued->work.id = ++q->last_id;
    bool rejected = rejects_kind(q, queued->work.kind);
    if (!rejected) {
        *q->end = queued;
        q->end = &queued->next;
        wake_workers(q, queued->work.kind);
    }
    pthread_mutex_unlock(&q->mutex);
    if (!rejected) return id;
    discard_item(queued);
    return id;
}

/* Removes the items that the queue now rejects, and fails them. If `fetched` is true, this includes items that a thread
 * has already fetched. */
static void fail_rejected_items(struct oar_work_queue *q, bool fetched) {
    struct oar_work_item *out = NULL;
    pthread_mutex_lock(&q->mutex);
    for (struct oar_work_item **at = &q->first; *at != NULL;) {
        struct oar_work_item *item = *at;
        if (!rejects_kind(q, item->work.kind) || (item->taken && !fetched)) {
            at = &item->next;
            continue;
        }
        unlink_item(q, at)->next = out;
        out = item;
    }
    wake_workers(q, OAR_WORK_ALL);
    pthread_mutex_unlock(&q->mutex);
    while (out != NULL) {
        struct oar_work_item *next = out->next;
        discard_item(out);
        out = next;
    }
}

void oar_work_close(struct oar_work_queue *q) {
    pthread_mutex_lock(&q->mutex);
    q->closed = true;
    pthread_mutex_unlock(&q->mutex);
    fail_rejected_items(q, false);
}

void oar_work_begin_close(struct oar_work_queue *q) {
    pthread_mutex_lock(&q->mutex);
    bool inspected = q->inspected;
    pthread_mutex_unlock(&q->mutex);
    if (!inspected) oar_work_close(q);
}

bool oar_work_is_served(struct oar_work_queue *q) {
    pthread_mutex_lock(&q->mutex);
    bool served = q->served;
    pthread_mutex_unlock(&q->mutex);
    return served;
}

void oar_work_add_shards(struct oar_work_queue *q, int count) {
    pthread_mutex_lock(&q->mutex);
    if ((q->shards += count) == 0) wake_workers(q, OAR_WORK_ALL);
    pthread_mutex_unlock(&q->mutex);
}

void oar_work_begin_free(struct oar_work_queue *q) {
    pthread_mutex_lock(&q->mutex);
    q->freeing = true;
    wake_workers(q, OAR_WORK_ALL);
    pthread_mutex_unlock(&q->mutex);
}

oar_status oar_work_abandon(oar_server *server) {
    OAR_ENTER();
    struct oar_server_object *s = oar_handle_enter(server, OAR_SERVER);
    if (s == NULL) return OAR_ERR_HANDLE;
    oar_status status = s->work == NULL ? not_pull_mode_error() : OAR_OK;
    if (status == OAR_OK) {
        pthread_mutex_lock(&s->work->mutex);
        s->work->closed = s->work->abandoned = true;
        pthread_mutex_unlock(&s->work->mutex);
        fail_rejected_items(s->work, true);
    }
    oar_handle_leave(server);
    return status;
}

/* Reports whether an item must wait for an older one. The server does not wait for a SNAPSHOT_RELEASE item, so another
 * thread may still be using a state machine that is to be destroyed. */
static bool is_held_back(const struct oar_work_queue *q, const struct oar_work_item *item) {
    if (item->work.kind != OAR_WORK_DESTROY) return false;
    for (const struct oar_work_item *older = q->first; older != item; older = older->next)
        if (older->work.group == item->work.group) return true;
    return false;
}

/* Returns the oldest item that a thread may fetch now, or NULL. Sets *held_back if it has skipped one. */
static struct oar_work_item *find_unfetched(struct oar_work_queue *q, uint32_t kinds, bool *held_back) {
    for (struct oar_work_item *i = q->first; i != NULL; i = i->next) {
        if (i->taken || (i->work.kind & kinds) == 0) continue;
        if (!is_held_back(q, i)) return i;
        *held_back = true;
    }
    return NULL;
}

static oar_status wait_for_item(struct oar_work_queue *q, uint32_t kinds, int64_t timeout, oar_work *work) {
    struct timespec deadline = oar_deadline(timeout);
    struct oar_work_item *item = NULL;
    bool timed_out = false, closed = false;
    struct oar_idle_worker self = {.kinds = kinds}, **link = &q->idle;
    oar_cond_init(&self.changed);
    pthread_mutex_lock(&q->mutex);
    q->served = true;
    self.next = q->idle;
    q->idle = &self;
    for (;;) {
        bool more_may_come = q->shards > 0;
        item = find_unfetched(q, kinds, &more_may_come);
        closed = q->closed && item == NULL && (!more_may_come || q->abandoned || q->freeing);
        if (item != NULL || closed || timed_out) break;
        timed_out = pthread_cond_timedwait(&self.changed, &q->mutex, &deadline) != 0;
    }
    while (*link != &self) link = &(*link)->next;
    *link = self.next;
    if (item != NULL) {
        item->taken = true;
        q->inspected |= item->work.kind == OAR_WORK_INSPECT;
        item->worker = pthread_self();
        *work = item->work;
    }
    pthread_mutex_unlock(&q->mutex);
    (void)pthread_cond_destroy(&self.changed);
    if (closed) {
        OAR_INIT(work);
        work->kind = OAR_WORK_CLOSED;
        return OAR_OK;
    }
    if (item == NULL) return oar_name_timeout(oar_failed(OAR_ERR_TIMEOUT, "timed out waiting for work"), timeout);
    oar_callback_enter();
    return OAR_OK;
}

/* Records that this thread has fetched an item, and lets it add the topics that the item's kind has. */
static void enter_work_item(const oar_server *server, uint32_t kind) {
    const uint32_t changing = OAR_WORK_APPLY | OAR_WORK_EXPIRE | OAR_WORK_COMMIT | OAR_WORK_MIGRATE | OAR_WORK_CHANGE_SCHEMA;
    struct oar_thread *t = oar_current_thread();
    if (t == NULL) return;
    t->work_server = server;
    t->work_topics.len = 0;
    t->topics.changed = kind & changing ? &t->work_topics : NULL;
    t->topics.awaited = kind == OAR_WORK_QUERY ? &t->work_topics : NULL;
}

oar_status oar_work_next(oar_server *server, uint32_t kinds, int64_t timeout, oar_work *out) {
    OAR_ENTER();
    oar_work work;
    OAR_INIT(&work);
    OAR_TRY(oar_struct_copy_out(out, &work, sizeof work, "oar_work", OAR_SIZE_BEFORE(oar_work, records)));
    if ((kinds & OAR_WORK_ALL) == 0 || (kinds & ~OAR_WORK_ALL) != 0)
        return oar_failed(OAR_ERR_FLAGS, "kinds is %#x, but must be a combination of OAR_WORK_ bits", kinds);
    OAR_TRY(oar_check_timeout(timeout));
    OAR_TRY(oar_check_may_wait());
    struct oar_server_object *s = oar_handle_enter(server, OAR_SERVER);
    if (s == NULL) return OAR_ERR_HANDLE;
    oar_status status = s->work == NULL ? not_pull_mode_error() : wait_for_item(s->work, kinds, timeout, &work);
    if (status == OAR_OK) (void)oar_struct_copy_out(out, &work, sizeof work, "oar_work", OAR_SIZE_BEFORE(oar_work, records));
    if (status == OAR_OK && work.kind != OAR_WORK_CLOSED) enter_work_item(server, work.kind);
    oar_handle_leave(server);
    return status;
}

/* Reports whether the output of an APPLY or ADMIT item has one length for each entry, followed by exactly that many bytes. */
static bool valid_apply_output(const struct oar_work_item *item, const void *data, size_t data_len) {
    size_t head = item->work.entry_count * sizeof(uint32_t), sum = 0;
    if (data_len < head) return false;
    bool ended = false;
    for (size_t i = 0; i < item->work.entry_count; i++) {
        uint32_t length;
        memcpy(&length, (const unsigned char *)data + i * sizeof length, sizeof length);
        if (length == OAR_NOT_EXECUTED && i > 0 && (item->work.flags & OAR_APPLY_PARTIAL)) {
            ended = true;
        } else if (ended) {
            return false;
        } else if ((length != OAR_ADMIT_ALIKE && length != OAR_ADMIT_ALIKE_ARRAYS) || item->work.kind != OAR_WORK_ADMIT) {
            sum += length;
        }
    }
    return sum == data_len - head;
}

/* Reports whether the output of a LOAD item has an index, followed by complete records. */
static bool valid_load_output(const unsigned char *data, size_t data_len) {
    if (data_len < sizeof(uint64_t)) return false;
    for (size_t at = sizeof(uint64_t), left; (left = data_len - at) > 0;) {
        uint32_t lengths[2];
        if (left < sizeof lengths) return false;
        memcpy(lengths, data + at, sizeof lengths);
        if (left - sizeof lengths < (uint64_t)lengths[0] + lengths[1]) return false;
        at += sizeof lengths + lengths[0] + lengths[1];
    }
    return true;
}

/* Reports whether the output of a batch of queries has complete outcomes: at least one, and at most one for each query. */
static bool valid_query_output(size_t queries, const unsigned char *data, size_t data_len) {
    size_t outcomes = 0;
    for (size_t at = 0, left; (left = data_len - at) > 0; outcomes++) {
        uint32_t head[2]; /* the status and the length */
        if (left < sizeof head) return false;
        memcpy(head, data + at, sizeof head);
        if (left - sizeof head < head[1]) return false;
        at += sizeof head + head[1];
    }
    return outcomes > 0 && outcomes <= queries;
}

static bool valid_output(const struct oar_work_item *item, oar_status status, const void *data, size_t data_len) {
    if (status != OAR_OK) return true;
    switch (item->work.kind) {
    case OAR_WORK_ADMIT:
    case OAR_WORK_APPLY: return valid_apply_output(item, data, data_len);
    case OAR_WORK_QUERY: return item->work.entry_count == 0 || valid_query_output(item->work.entry_count - item->answered, data, data_len);
    case OAR_WORK_STATE_HASH: return data_len == 8;
    case OAR_WORK_NEXT_DUE: return data_len == 8 || data_len == 0;
    case OAR_WORK_LOAD: return valid_load_output(data, data_len);
    default: return true;
    }
}

/* Returns the link to an item, or to NULL if the queue lacks it. The caller holds the mutex. */
static struct oar_work_item **find_item(struct oar_work_queue *q, uint64_t id) {
    struct oar_work_item **at = &q->first;
    while (*at != NULL && (*at)->work.id != id) at = &(*at)->next;
    return at;
}

static bool is_fetched_here(const struct oar_work_item *item) {
    return item != NULL && item->taken && pthread_equal(item->worker, pthread_self());
}

static oar_status not_fetched_error(uint64_t id) {
    return oar_failed(OAR_ERR_ORDER, "this thread has no unfinished work with id %llu", (unsigned long long)id);
}

/* The caller holds the mutex. */
static oar_status add_outcome(struct oar_work_item *item, oar_status status, const void *data, size_t data_len) {
    if (item->work.kind != OAR_WORK_QUERY || item->answered + 1 >= item->work.entry_count)
        return oar_failed(OAR_ERR_ARGUMENT, "work item %llu has no later query: call oar_work_done", (unsigned long long)item->work.id);
    if (data_len > UINT32_MAX) return oar_failed(OAR_ERR_ARGUMENT, "an outcome of %zu bytes is too large for a batch", data_len);
    const uint32_t head[2] = {(uint32_t)status, (uint32_t)data_len};
    const size_t before = item->outcomes.len;
    oar_status outcome = oar_bytes_append(&item->outcomes, head, sizeof head);
    if (outcome == OAR_OK) outcome = oar_bytes_append(&item->outcomes, data, data_len);
    if (outcome == OAR_OK) item->answered++;
    else item->outcomes.len = before;
    return outcome;
}

oar_status oar_work_answer(oar_server *server, uint64_t id, oar_status status, const void *data, size_t data_len) {
    OAR_ENTER();
    struct oar_server_object *s = oar_handle_enter(server, OAR_SERVER);
    if (s == NULL) return OAR_ERR_HANDLE;
    oar_status outcome = s->work == NULL ? not_pull_mode_error() : OAR_OK;
    if (outcome == OAR_OK) {
        pthread_mutex_lock(&s->work->mutex);
        struct oar_work_item *item = *find_item(s->work, id);
        outcome = is_fetched_here(item) ? add_outcome(item, status, data, data_len) : not_fetched_error(id);
        pthread_mutex_unlock(&s->work->mutex);
    }
    oar_handle_leave(server);
    return outcome;
}

struct oar_bytes oar_work_take_outcomes(struct oar_work_queue *q, uint64_t id) {
    struct oar_bytes taken = {0};
    pthread_mutex_lock(&q->mutex);
    struct oar_work_item *item = *find_item(q, id);
    if (item != NULL) {
        taken = item->outcomes;
        item->outcomes = (struct oar_bytes){0};
    }
    pthread_mutex_unlock(&q->mutex);
    return taken;
}

/* Removes an item that this thread has fetched from the queue, provided that the item's output is valid. */
static oar_status remove_fetched_item(struct oar_work_queue *q, uint64_t id, oar_status status, const void *data, size_t data_len,
                           struct oar_work_item **out) {
    oar_status outcome = OAR_OK;
    pthread_mutex_lock(&q->mutex);
    struct oar_work_item **at = find_item(q, id);
    if (!is_fetched_here(*at)) {
        outcome = OAR_ERR_ORDER;
    } else if (!valid_output(*at, status, data, data_len)) {
        outcome = OAR_ERR_ARGUMENT;
    } else {
        *out = unlink_item(q, at);
        if ((*out)->work.kind == OAR_WORK_SNAPSHOT_RELEASE && q->first != NULL) wake_workers(q, OAR_WORK_ALL);
    }
    pthread_mutex_unlock(&q->mutex);
    if (outcome == OAR_ERR_ORDER) return not_fetched_error(id);
    if (outcome != OAR_OK)
        return oar_failed(outcome, "work item %llu: the data (%zu bytes) is not valid output for this kind of work", (unsigned long long)id, data_len);
    return OAR_OK;
}

/* A thread that has fetched a work item counts as being inside a callback. This function ends that state. */
static void leave_work_item(const oar_server *server) {
    struct oar_thread *t = oar_current_thread();
    if (t == NULL || t->work_server != server) return;
    t->work_server = NULL;
    t->topics = (struct oar_topic_target){0};
    free(oar_callback_leave());
}

static oar_status complete_item(const oar_server *server, struct oar_work_queue *q, uint64_t id, oar_status status, const void *data,
                       size_t data_len) {
    struct oar_work_item *item = NULL;
    oar_status outcome = remove_fetched_item(q, id, status, data, data_len, &item);
    if (outcome != OAR_OK) {
        if (outcome == OAR_ERR_ORDER && q->abandoned) leave_work_item(server);
        return outcome;
    }
    leave_work_item(server);
    if (status == OAR_OK && item->writer.failed != OAR_OK) status = item->writer.failed;
    struct oar_thread *t = oar_current_thread();
    struct oar_bytes *topics = t == NULL ? NULL : &t->work_topics;
    if (item->go != 0) outcome = OAR_GO(oargo_work_done(item->go, status, OAR_FOR_GO(data, data_len), data_len, topics, &item->outcomes));
    oar_bytes_free(&item->outcomes);
    oar_release(item, sizeof *item);
    return outcome;
}

oar_status oar_work_done(oar_server *server, uint64_t id, oar_status status, const void *data, size_t data_len) {
    OAR_ENTER();
    if (data == NULL && data_len > 0) return oar_failed(OAR_ERR_ARGUMENT, "the data pointer is NULL, but its length is %zu", data_len);
    struct oar_server_object *s = oar_handle_enter(server, OAR_SERVER);
    if (s == NULL) {
        /* The server was freed in the meantime. That is possible because nothing waits for a SNAPSHOT_RELEASE item. */
        leave_work_item(server);
        return OAR_ERR_HANDLE;
    }
    oar_status outcome = s->work == NULL ? not_pull_mode_error() : complete_item(server, s->work, id, status, data, data_len);
    oar_handle_leave(server);
    return outcome;
}
