/* The kinds of a server, which create the state machines of its shards. */
#include "internal.h"
#include "kv.h"

#include "_cgo_export.h"

/* Validates and copies the callbacks of a kind. In pull mode, it sets *object to NULL. */
static oar_status new_kind(const struct oar_server_object *s, const oar_kind *kind, void *user_data, struct oar_kind_object **object) {
    oar_kind copy;
    if (s->in_cluster) return oar_failed(OAR_ERR_UNSUPPORTED, "an oar_cluster runs no shards: use oar_server_open with log.kind set to memory");
    if ((kind == NULL) != (s->work != NULL))
        return oar_failed(OAR_ERR_ARGUMENT, "kind must be NULL if the server uses OAR_SERVER_PULL, and is required otherwise");
    if (kind == NULL) return OAR_OK;
    OAR_TRY(oar_struct_copy_in(&copy, sizeof copy, kind, "oar_kind", sizeof copy));
    if (copy.flags != 0) return oar_failed(OAR_ERR_FLAGS, "oar_kind.flags is %#x, but must be 0", copy.flags);
    if (copy.create == NULL) return oar_failed(OAR_ERR_ARGUMENT, "oar_kind.create is NULL");
    if ((*object = oar_alloc(sizeof **object)) == NULL) return OAR_ERR_NO_MEMORY;
    **object = (struct oar_kind_object){.callbacks = copy, .user_data = user_data};
    return OAR_OK;
}

oar_status oar_server_register_kind(oar_server *server, const char *name, const oar_kind *kind, void *user_data) {
    OAR_ENTER();
    struct oar_kind_object *k = NULL;
    if (name == NULL) return oar_failed(OAR_ERR_ARGUMENT, "name is NULL");
    OAR_TRY(oar_check_may_wait());
    struct oar_server_object *s = oar_handle_enter(server, OAR_SERVER);
    if (s == NULL) return OAR_ERR_HANDLE;
    oar_status status = new_kind(s, kind, user_data, &k);
    if (status == OAR_OK) status = OAR_IN_BACKGROUND(oargo_server_register_kind(s->go, (char *)(uintptr_t)name, k, &task));
    if (status == OAR_OK && k != NULL)
        /* Nothing reads the list until the handle is freed, so k->next may be set after k is published. */
        k->next = atomic_exchange(&s->kinds, k);
    else
        oar_release(k, sizeof *k);
    oar_handle_leave(server);
    return status;
}

void oar_kinds_destroy(struct oar_server_object *s) {
    for (struct oar_kind_object *k = atomic_exchange(&s->kinds, NULL), *next; k != NULL; k = next) {
        next = k->next;
        if (k->callbacks.destroy != NULL) k->callbacks.destroy(k->user_data);
        oar_release(k, sizeof *k);
    }
}

oar_status oar_kind_create(struct oar_kind_object *k, const oar_shard *shard, char **text) {
    return OAR_CALL_HOST(text, "create", k->callbacks.create(k->user_data, shard));
}

oar_status oar_kind_drop(struct oar_kind_object *k, const oar_shard *shard, char **text) {
    *text = NULL;
    if (k->callbacks.drop == NULL) return OAR_OK;
    return OAR_CALL_HOST(text, "drop", k->callbacks.drop(k->user_data, shard));
}

static oar_status check_shard_machine(const oar_shard_machine *o) {
    if (o->pull_flags & ~OAR_PULL_ALL) return oar_failed(OAR_ERR_FLAGS, "oar_shard_machine.pull_flags (%#x) contains an unknown flag", o->pull_flags);
    if (o->machine != NULL && (o->pull_flags != 0 || o->pull_declaration != NULL))
        return oar_failed(OAR_ERR_ARGUMENT, "oar_shard_machine: pull_flags and pull_declaration require OAR_SERVER_PULL, and a machine of NULL");
    OAR_TRY(oar_check_pull_flags(o->pull_flags));
    OAR_TRY(oar_check_application(o->application, o->application_version));
    OAR_TRY(oar_check_former_names(o->former_names, o->former_name_count));
    return oar_check_declaration(o->pull_declaration);
}

oar_status oar_shard_attach(const oar_shard *shard, const oar_shard_machine *machine) {
    OAR_ENTER();
    oar_shard_machine o;
    struct oar_machine *m = NULL;
    if (shard == NULL) return oar_failed(OAR_ERR_ARGUMENT, "shard is NULL");
    OAR_TRY(oar_struct_copy_in(&o, sizeof o, machine, "oar_shard_machine", sizeof o));
    OAR_TRY(check_shard_machine(&o));
    o.former_names = OAR_FOR_GO(o.former_names, o.former_name_count);
    if (o.machine != NULL) OAR_TRY(oar_machine_new_without_kv(o.machine, o.machine_user_data, &m));
    oar_status status = OAR_GO(oargo_shard_attach(shard->token, &o, m));
    if (status != OAR_OK) oar_machine_free(m);
    return status;
}

void oar_shard_machine_release(struct oar_machine *m) {
    oar_callback_enter(); /* Forbid blocking calls in destroy, because a closing server may be waiting for this thread. */
    oar_machine_destroy(m);
    free(oar_callback_leave());
    oar_machine_free(m);
}
