/* Decoding of memberships and plans. admin.go encodes them in native byte order. */
#include "internal.h"

struct membership_header {
    uint32_t magic, len;
    uint64_t index;
    uint32_t flags, members, voters, learners;
};

struct member_record {
    uint64_t id;
    unsigned char store[16];
    uint32_t roles, address;
};

struct plan_header {
    uint32_t magic, len;
    uint32_t committed;
    int32_t refused, before, during, after;
    uint32_t stages, members, text;
};

struct stage_record {
    uint32_t at, len;
};

struct plan_member_record {
    uint64_t id;
    unsigned char store[16];
    int64_t silent;
    uint64_t behind;
    uint32_t flags, address;
};

static oar_status malformed_error(const char *what) { return oar_failed(OAR_ERR_MALFORMED, "the buffer does not contain a valid %s", what); }

/* Copies `size` bytes from offset `at`. Returns false if they are not inside the buffer. */
static bool copy_at(void *to, size_t size, const void *from, size_t len, size_t at) {
    if (at > len || size > len - at) return false;
    memcpy(to, (const unsigned char *)from + at, size);
    return true;
}

/* Returns the string at offset `at`, or NULL if it does not end inside the buffer. */
static const char *string_at(const void *from, size_t len, size_t at) {
    const char *found = (const char *)from + at;
    return at < len && memchr(found, 0, len - at) != NULL ? found : NULL;
}

static bool read_membership_header(struct membership_header *h, const void *result, size_t len) {
    return result != NULL && copy_at(h, sizeof *h, result, len, 0) && h->magic == OAR_MAGIC_MEMBERSHIP && h->len == len &&
           h->members <= (len - sizeof *h) / sizeof(struct member_record);
}

static bool read_plan_header(struct plan_header *h, const void *result, size_t len) {
    if (result == NULL || !copy_at(h, sizeof *h, result, len, 0) || h->magic != OAR_MAGIC_PLAN || h->len != len) return false;
    size_t remaining = len - sizeof *h;
    if (h->stages >= remaining / sizeof(struct stage_record)) return false;
    remaining -= ((size_t)h->stages + 1) * sizeof(struct stage_record);
    return h->members <= remaining / sizeof(struct plan_member_record);
}

static oar_status check_position(uint32_t number, uint32_t count, const char *what) {
    if (number < count) return OAR_OK;
    return oar_failed(OAR_ERR_NOT_FOUND, "there is no %s %u; the valid range is 0 to %lld", what, number, (long long)count - 1);
}

oar_status oar_membership_read(const void *result, size_t result_len, oar_membership *out) {
    OAR_ENTER();
    struct membership_header h;
    oar_membership m = {.struct_size = sizeof m};
    OAR_TRY(oar_struct_copy_out(out, &m, sizeof m, "oar_membership", sizeof m));
    if (!read_membership_header(&h, result, result_len)) return malformed_error("membership");
    m.flags = h.flags;
    m.index = h.index;
    m.members = h.members;
    m.voters = h.voters;
    m.learners = h.learners;
    return oar_struct_copy_out(out, &m, sizeof m, "oar_membership", sizeof m);
}

oar_status oar_member_read(const void *result, size_t result_len, uint32_t number, oar_member *member) {
    OAR_ENTER();
    struct membership_header h;
    struct member_record record;
    oar_member m = {.struct_size = sizeof m};
    OAR_TRY(oar_struct_copy_out(member, &m, sizeof m, "oar_member", sizeof m));
    if (!read_membership_header(&h, result, result_len)) return malformed_error("membership");
    OAR_TRY(check_position(number, h.members, "member"));
    if (!copy_at(&record, sizeof record, result, result_len, sizeof h + number * sizeof record)) return malformed_error("membership");
    m.roles = record.roles;
    m.id = record.id;
    memcpy(m.store, record.store, sizeof m.store);
    if ((m.address = string_at(result, result_len, record.address)) == NULL) return malformed_error("membership");
    return oar_struct_copy_out(member, &m, sizeof m, "oar_member", sizeof m);
}

oar_status oar_plan_read(const void *result, size_t result_len, oar_plan *out) {
    OAR_ENTER();
    struct plan_header h;
    oar_plan p = {.struct_size = sizeof p};
    OAR_TRY(oar_struct_copy_out(out, &p, sizeof p, "oar_plan", sizeof p));
    if (!read_plan_header(&h, result, result_len)) return malformed_error("plan");
    p.refused = h.refused;
    if ((p.refused_text = string_at(result, result_len, h.text)) == NULL) return malformed_error("plan");
    p.committed = h.committed;
    p.stages = h.stages;
    p.members = h.members;
    p.before = h.before;
    p.during = h.during;
    p.after = h.after;
    return oar_struct_copy_out(out, &p, sizeof p, "oar_plan", sizeof p);
}

oar_status oar_plan_member_read(const void *result, size_t result_len, uint32_t number, oar_plan_member *member) {
    OAR_ENTER();
    struct plan_header h;
    struct plan_member_record record;
    oar_plan_member m = {.struct_size = sizeof m};
    OAR_TRY(oar_struct_copy_out(member, &m, sizeof m, "oar_plan_member", sizeof m));
    if (!read_plan_header(&h, result, result_len)) return malformed_error("plan");
    OAR_TRY(check_position(number, h.members, "member"));
    size_t first = sizeof h + ((size_t)h.stages + 1) * sizeof(struct stage_record);
    if (!copy_at(&record, sizeof record, result, result_len, first + number * sizeof record)) return malformed_error("plan");
    m.flags = record.flags;
    m.id = record.id;
    memcpy(m.store, record.store, sizeof m.store);
    m.silent = record.silent;
    m.behind = record.behind;
    if ((m.address = string_at(result, result_len, record.address)) == NULL) return malformed_error("plan");
    return oar_struct_copy_out(member, &m, sizeof m, "oar_plan_member", sizeof m);
}

oar_status oar_plan_stage(const void *result, size_t result_len, uint32_t number, const void **stage, size_t *stage_len) {
    OAR_ENTER();
    struct plan_header h;
    struct stage_record record;
    if (stage == NULL || stage_len == NULL) return oar_failed(OAR_ERR_ARGUMENT, "stage or stage_len is NULL");
    *stage = NULL;
    *stage_len = 0;
    if (!read_plan_header(&h, result, result_len)) return malformed_error("plan");
    OAR_TRY(check_position(number, h.stages + 1, "stage"));
    if (!copy_at(&record, sizeof record, result, result_len, sizeof h + number * sizeof record)) return malformed_error("plan");
    if (record.at > result_len || record.len > result_len - record.at) return malformed_error("plan");
    *stage = (const unsigned char *)result + record.at;
    *stage_len = record.len;
    return OAR_OK;
}
