/* Wrappers that build a struct oar_failure for Go. cgo allows Go pointers as arguments, but not inside a struct. */
#include "bridge.h"

oar_status oar_go_failed(oar_status status, oar_status cause, const char *text, size_t text_len, uint64_t leader,
                         const char *address, size_t address_len, int32_t system_error) {
    struct oar_failure f = {status, cause, text, text_len, leader, address, address_len, system_error, 0};
    return oar_failed_with(&f);
}

void oar_go_call_fail(struct oar_call_object *call, oar_status status, oar_status cause, const char *text, size_t text_len,
                      uint64_t leader, const char *address, size_t address_len, int32_t system_error, uint64_t index) {
    struct oar_failure f = {status, cause, text, text_len, leader, address, address_len, system_error, index};
    oar_call_fail(call, &f);
}
