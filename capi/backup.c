/* Backup and restore. */
#include "internal.h"
#include "kv.h"

#include "_cgo_export.h"

/* Copies *from to the caller's struct. It is also called before the operation, so that an invalid struct is rejected
 * before anything has been done. */
static oar_status copy_info_out(oar_backup_info *to, const oar_backup_info *from) {
    return to == NULL ? OAR_OK : oar_struct_copy_out(to, from, sizeof *from, "oar_backup_info", sizeof *from);
}

oar_status oar_client_backup_with(oar_client *client, const oar_backup_options *options, const char *path, int64_t timeout,
                                  oar_backup_info *info) {
    OAR_ENTER();
    oar_backup_options o = {0};
    oar_backup_info made = {.struct_size = sizeof made};
    OAR_TRY(copy_info_out(info, &made));
    if (options != NULL) OAR_TRY(oar_struct_copy_in(&o, sizeof o, options, "oar_backup_options", sizeof o));
    if (o.flags & ~(OAR_BACKUP_HISTORY | OAR_BACKUP_FULL_SPEED | OAR_BACKUP_FORCE | OAR_BACKUP_PARTIAL))
        return oar_failed(OAR_ERR_FLAGS, "oar_backup_options.flags (%#x) contains an unknown flag", o.flags);
    if (path == NULL) return oar_failed(OAR_ERR_ARGUMENT, "path is NULL");
    OAR_TRY(OAR_WITH_CLIENT(client, timeout, OAR_IN_BACKGROUND_TIMED(oargo_client_backup(go, &o, (char *)(uintptr_t)path, timeout, &made, &task))));
    return copy_info_out(info, &made);
}

oar_status oar_client_backup(oar_client *client, const char *path, int64_t timeout) {
    return oar_client_backup_with(client, NULL, path, timeout, NULL);
}

oar_status oar_server_restore_with(oar_config *config, uint64_t server_id, const oar_restore_options *options, const char *path,
                                   oar_backup_info *info) {
    OAR_ENTER();
    oar_restore_options o = {0};
    oar_backup_info restored = {.struct_size = sizeof restored};
    OAR_TRY(copy_info_out(info, &restored));
    if (options != NULL) OAR_TRY(oar_struct_copy_in(&o, sizeof o, options, "oar_restore_options", sizeof o));
    if (o.flags & ~OAR_RESTORE_PARTIAL) return oar_failed(OAR_ERR_FLAGS, "oar_restore_options.flags (%#x) contains an unknown flag", o.flags);
    if (o.until_index != 0 && o.until_time != 0)
        return oar_failed(OAR_ERR_ARGUMENT, "oar_restore_options has both until_index and until_time: set only one");
    if (path == NULL) return oar_failed(OAR_ERR_ARGUMENT, "path is NULL");
    OAR_TRY(oar_check_may_wait());
    OAR_TRY(OAR_WITH_CONFIG(config, OAR_IN_BACKGROUND(oargo_server_restore(go, server_id, &o, (char *)(uintptr_t)path, &restored, &task))));
    return copy_info_out(info, &restored);
}

oar_status oar_server_restore(oar_config *config, uint64_t server_id, const char *path) {
    return oar_server_restore_with(config, server_id, NULL, path, NULL);
}

oar_status oar_backup_machine(const oar_backup_source *source, const char *path, oar_backup_info *info) {
    OAR_ENTER();
    oar_backup_source s;
    oar_backup_info made = {.struct_size = sizeof made};
    struct oar_machine *m;
    OAR_TRY(copy_info_out(info, &made));
    OAR_TRY(oar_struct_copy_in(&s, sizeof s, source, "oar_backup_source", OAR_SIZE_BEFORE(oar_backup_source, level)));
    if (s.flags != 0) return oar_failed(OAR_ERR_FLAGS, "oar_backup_source.flags (%#x) contains an unknown flag", s.flags);
    if (path == NULL) return oar_failed(OAR_ERR_ARGUMENT, "path is NULL");
    OAR_TRY(oar_check_application(s.application, s.application_version));
    OAR_TRY(oar_check_may_wait());
    OAR_TRY(oar_machine_new_without_kv(s.machine, s.machine_user_data, &m));
    oar_status status = OAR_GO(oargo_backup_machine(m, &s, (char *)(uintptr_t)path, &made));
    oar_machine_free(m);
    return status == OAR_OK ? copy_info_out(info, &made) : status;
}
