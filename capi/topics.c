/* The topics that commands mark as changed, and those that a query waits for. They are collected in C memory, which Go
 * reads when the callback has returned, so they cost no call between the two languages. */
#include "internal.h"

struct oar_topic_target oar_topics_collect(struct oar_topic_target target) {
    struct oar_thread *t = oar_current_thread();
    if (t == NULL) return (struct oar_topic_target){0};
    struct oar_topic_target before = t->topics;
    t->topics = target;
    return before;
}

/* Appends a topic with its length. On failure, the list is unchanged. */
static oar_status add_topic(struct oar_bytes *list, const void *topic, size_t topic_len) {
    if (topic_len > UINT32_MAX) return oar_failed(OAR_ERR_ARGUMENT, "the topic exceeds the limit of 4 GiB");
    size_t before = list->len;
    uint32_t length = (uint32_t)topic_len;
    oar_status status = oar_bytes_append(list, &length, sizeof length);
    if (status == OAR_OK) status = oar_bytes_append(list, topic, topic_len);
    if (status != OAR_OK) list->len = before;
    return status;
}

oar_status oar_changed_batch(const void *topics, const size_t *lengths, size_t count) {
    OAR_ENTER();
    const struct oar_thread *t = oar_current_thread();
    if (t == NULL) return oar_failed(OAR_ERR_NO_MEMORY, NULL);
    if (lengths == NULL && count > 0) return oar_failed(OAR_ERR_ARGUMENT, "lengths is NULL");
    if (t->callbacks == 0)
        return oar_failed(OAR_ERR_ORDER, "mark topics on the thread that runs the callback, or that has fetched the work item");
    const unsigned char *at = topics;
    for (size_t i = 0; i < count && t->topics.changed != NULL; i++) {
        OAR_TRY(add_topic(t->topics.changed, at, lengths[i]));
        if (lengths[i] > 0) at += lengths[i];
    }
    return OAR_OK;
}

oar_status oar_changed(const void *topic, size_t topic_len) { return oar_changed_batch(topic, &topic_len, 1); }

oar_status oar_wait_for(const void *topic, size_t topic_len) {
    OAR_ENTER();
    const struct oar_thread *t = oar_current_thread();
    if (t == NULL) return oar_failed(OAR_ERR_NO_MEMORY, NULL);
    if (t->topics.awaited == NULL)
        return oar_failed(OAR_ERR_ORDER, "call oar_wait_for on the thread that runs the query callback, or that has fetched the query");
    return add_topic(t->topics.awaited, topic, topic_len);
}
