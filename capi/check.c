/* State machine checks: the public functions, and the callbacks that Go calls during a check. */
#include "internal.h"

#include "_cgo_export.h"

oar_status oar_check_new_machine(struct oar_check *c, uint64_t number, struct oar_machine **machine, char **text) {
    void *user_data = NULL;
    *text = NULL;
    OAR_TRY(oar_machine_new(&c->vtable, NULL, machine));
    oar_status status = OAR_CALL_HOST(text, "machine_new", c->machine_new(c->user_data, number, &user_data));
    (*machine)->user_data = user_data;
    if (status != OAR_OK) {
        oar_machine_free(*machine); /* the factory created nothing to destroy */
        *machine = NULL;
    }
    return status;
}

oar_status oar_check_reopen(struct oar_check *c, struct oar_machine *crashed, struct oar_check *next, struct oar_machine **machine,
                            char **text) {
    *text = NULL;
    oar_status status = oar_machine_new(&next->vtable, NULL, machine);
    if (status != OAR_OK) return oar_check_release(crashed), status;
    status = OAR_CALL_HOST(text, "reopen", c->reopen(c->user_data, crashed->user_data, &(*machine)->user_data));
    oar_machine_free(crashed);
    if (status != OAR_OK) {
        oar_machine_free(*machine);
        *machine = NULL;
    }
    return status;
}

void oar_check_release(struct oar_machine *m) {
    oar_callback_enter();
    oar_machine_destroy(m);
    free(oar_callback_leave());
    oar_machine_free(m);
}

oar_status oar_check_generate(struct oar_check *c, bool query, uint64_t random, struct oar_buf *made, char **text) {
    const char *name = query ? "oar_check_options.query" : "oar_check_options.command";
    return OAR_CALL_HOST(text, name, (query ? c->query : c->command)(c->user_data, random, made));
}

void oar_check_timed_out(struct oar_check *c, const char *text) {
    oar_callback_enter();
    c->timed_out(c->user_data, text);
    free(oar_callback_leave());
}

void oar_check_receive_signals(const struct oar_thread *thread) {
    if (thread == NULL) return;
    oar_use_host_signals(thread);
    oar_use_go_signals(thread);
}

/* ---- Public functions ---- */

static oar_status check_options(const oar_check_options *o) {
    if (o->flags & ~(OAR_CHECK_SNAPSHOTS_VARY | OAR_CHECK_SNAPSHOTS_UNCHECKED | OAR_CHECK_SERVER_THREADS))
        return oar_failed(OAR_ERR_FLAGS, "oar_check_options.flags (%#x) contains an unknown flag", o->flags);
    if (o->machine == NULL || o->machine_new == NULL)
        return oar_failed(OAR_ERR_ARGUMENT, "oar_check_options.%s is NULL", o->machine == NULL ? "machine" : "machine_new");
    if ((o->previous == NULL) != (o->previous_new == NULL))
        return oar_failed(OAR_ERR_ARGUMENT, "oar_check_options has only one of previous and previous_new: set both or neither");
    if (o->callback_timeout < 0 || (o->callback_timeout == 0) != (o->timed_out == NULL))
        return oar_failed(OAR_ERR_ARGUMENT, "oar_check_options: set both a positive callback_timeout and timed_out, or neither");
    if (o->commands > 1000000 || o->clusters > 1000000)
        return oar_failed(OAR_ERR_ARGUMENT, "too many commands (%u) or clusters (%u): the maximum is a million of each", o->commands, o->clusters);
    if (o->clusters_from > UINT64_MAX - 1000000) /* the seeds count up from it and must not overflow */
        return oar_failed(OAR_ERR_ARGUMENT, "clusters_from is %llu; the maximum is UINT64_MAX - 1000000",
                          (unsigned long long)o->clusters_from);
    return OAR_OK;
}

static oar_status copy_vtable(struct oar_check *c, const oar_state_machine *vtable) {
    struct oar_machine *m;
    OAR_TRY(oar_machine_new(vtable, NULL, &m));
    c->vtable = m->vtable;
    c->vtable.struct_size = sizeof c->vtable;
    oar_machine_free(m);
    if (c->vtable.snapshot_write != NULL || c->vtable.flags & OAR_MACHINE_KV) return OAR_OK;
    return oar_failed(OAR_ERR_ARGUMENT, "the check compares states using snapshots: set snapshot_write and restore in oar_state_machine");
}

static oar_status run_check(const oar_check_options *options, char **report, bool clusters) {
    char *discarded = NULL;
    if (report == NULL) report = &discarded;
    *report = NULL;
    oar_check_options o;
    struct oar_check c = {0}, previous = {0};
    OAR_TRY(oar_struct_copy_in(&o, sizeof o, options, "oar_check_options", OAR_SIZE_BEFORE(oar_check_options, previous)));
    OAR_TRY(check_options(&o));
    OAR_TRY(copy_vtable(&c, o.machine));
    if (o.previous != NULL) OAR_TRY(copy_vtable(&previous, o.previous));
    if ((o.reopen != NULL && c.vtable.load == NULL) || (o.previous_reopen != NULL && (o.reopen == NULL || previous.vtable.load == NULL)))
        return oar_failed(OAR_ERR_ARGUMENT, "oar_check_options: reopen requires a machine with load and commit, and previous_reopen "
                                            "requires reopen and such a previous machine");
    OAR_TRY(oar_check_may_wait());
    c.reopen = o.reopen;
    previous.reopen = o.previous_reopen;
    c.machine_new = o.machine_new;
    c.command = o.command;
    c.query = o.query;
    c.timed_out = o.timed_out;
    c.user_data = previous.user_data = o.user_data;
    previous.machine_new = o.previous_new;
    oar_status status = OAR_GO(oargo_check(&c, &previous, &o, clusters, report));
    free(discarded);
    return status;
}

oar_status oar_state_machine_check(const oar_check_options *options, char **report) {
    OAR_ENTER();
    return run_check(options, report, false);
}

oar_status oar_sim_run(const oar_check_options *options, char **report) {
    OAR_ENTER();
    return run_check(options, report, true);
}
