/* Additional groups of a server. */
#include "internal.h"
#include "kv.h"

#include "_cgo_export.h"

static oar_status check_options(const struct oar_server_object *s, const oar_group_options *o) {
    if (s->in_cluster) return oar_failed(OAR_ERR_UNSUPPORTED, "an oar_cluster supports only one group: for more, use oar_server_open with log.kind set to memory");
    if (o->flags & ~(OAR_OPEN_NEW_GROUP | OAR_OPEN_AT_START) || o->pull_flags & ~OAR_PULL_ALL || o->reserved != 0)
        return oar_failed(OAR_ERR_FLAGS, "oar_group_options: unknown bit in flags (%#x) or pull_flags (%#x), or reserved is not 0", o->flags, o->pull_flags);
    if (o->member_count > 256 || (o->members == NULL && o->member_count > 0))
        return oar_failed(OAR_ERR_ARGUMENT, "oar_group_options.member_count is %zu: either that exceeds the maximum of 256, or members is NULL", o->member_count);
    if ((o->machine == NULL) != (s->work != NULL))
        return oar_failed(OAR_ERR_ARGUMENT, "oar_group_options.machine must be NULL if the server uses OAR_SERVER_PULL, and is required otherwise");
    if (o->machine != NULL && o->pull_flags != 0) return oar_failed(OAR_ERR_FLAGS, "pull_flags requires OAR_SERVER_PULL");
    if (o->machine != NULL && o->pull_declaration != NULL)
        return oar_failed(OAR_ERR_ARGUMENT, "pull_declaration requires OAR_SERVER_PULL; use oar_state_machine.declaration");
    OAR_TRY(oar_check_pull_flags(o->pull_flags));
    return oar_check_declaration(o->pull_declaration);
}

static oar_status open_group(struct oar_server_object *s, uint64_t group, oar_group_options *o) {
    struct oar_machine *m = NULL;
    OAR_TRY(check_options(s, o));
    if (o->machine != NULL) OAR_TRY(oar_machine_new_without_kv(o->machine, o->machine_user_data, &m));
    oar_status status = OAR_IN_BACKGROUND(oargo_server_open_group(s->go, group, o, m, &task));
    if (status == OAR_OK && m != NULL)
        /* Nothing reads the list until the handle is freed, so m->next may be set after m is published. */
        m->next = atomic_exchange(&s->group_machines, m);
    else
        oar_machine_free(m);
    return status;
}

oar_status oar_server_open_group(oar_server *server, uint64_t group, const oar_group_options *options) {
    OAR_ENTER();
    oar_group_options o;
    OAR_TRY(oar_struct_copy_in(&o, sizeof o, options, "oar_group_options", OAR_SIZE_BEFORE(oar_group_options, pull_declaration)));
    o.members = OAR_FOR_GO(o.members, o.member_count);
    OAR_TRY(oar_check_may_wait());
    struct oar_server_object *s = oar_handle_enter(server, OAR_SERVER);
    if (s == NULL) return OAR_ERR_HANDLE;
    oar_status status = open_group(s, group == 0 ? OAR_GROUP_DEFAULT : group, &o);
    oar_handle_leave(server);
    return status;
}

static oar_status close_group(oar_server *server, uint64_t group, bool erase, int64_t timeout) {
    OAR_TRY(oar_check_timeout(timeout));
    if (group <= OAR_GROUP_DEFAULT) return oar_failed(OAR_ERR_ARGUMENT, "the default group runs until the server is closed");
    return OAR_WITH_STANDALONE(server, OAR_IN_BACKGROUND_TIMED(oargo_server_close_group(go, group, erase, timeout, &task)));
}

oar_status oar_server_close_group(oar_server *server, uint64_t group, int64_t timeout) {
    OAR_ENTER();
    return close_group(server, group, false, timeout);
}

oar_status oar_server_erase_group(oar_server *server, uint64_t group, int64_t timeout) {
    OAR_ENTER();
    return close_group(server, group, true, timeout);
}

void oar_groups_destroy(struct oar_server_object *s) {
    for (struct oar_machine *m = atomic_exchange(&s->group_machines, NULL), *next; m != NULL; m = next) {
        next = m->next;
        oar_machine_destroy(m);
        oar_machine_free(m);
    }
}
