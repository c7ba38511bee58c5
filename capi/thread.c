/* The state of the calling thread: its last failure, whether it is inside a callback, and whether the process is a
 * forked child. This file also has the helpers for memory and time. */
#include "internal.h"

#include <stdarg.h>
#include <stdio.h>
#include <sys/auxv.h>

atomic_bool oar_forked;
atomic_ullong oar_bytes_allocated;

/* Only a pointer is thread-local, because dlopen cannot load a library that has much thread-local storage. */
static __thread struct oar_thread *current;
static pthread_key_t exit_key;
static bool has_key;

static void free_thread_state(void *at) {
    struct oar_thread *t = at;
    current = NULL;
    free(t->text);
    free(t->address);
    free(t->fail_text);
    oar_bytes_free(&t->work_topics);
    free(t);
}

/* A forked child has none of the library's threads, so any call that needs one of them would wait forever. */
static void mark_forked(void) { atomic_store(&oar_forked, true); }

__attribute__((constructor)) static void init_library(void) {
    has_key = pthread_key_create(&exit_key, free_thread_state) == 0;
    (void)pthread_atfork(NULL, NULL, mark_forked); /* fails only if memory runs out during loading */
}

struct oar_thread *oar_current_thread(void) {
    if (current == NULL && (current = calloc(1, sizeof *current)) != NULL) {
        current->detail.struct_size = sizeof current->detail;
        /* without the key, the state is leaked when the thread exits */
        if (has_key) (void)pthread_setspecific(exit_key, current);
    }
    return current;
}

/* Copies a string into a buffer that grows as needed. If memory runs out, the buffer becomes an empty string. */
static void store_string(char **text, size_t *cap, const char *from, size_t len) {
    if (len + 1 > *cap) {
        char *larger = realloc(*text, len + 1);
        if (larger == NULL) {
            if (*text != NULL) (*text)[0] = '\0';
            return;
        }
        *text = larger;
        *cap = len + 1;
    }
    if (len > 0) memcpy(*text, from, len);
    (*text)[len] = '\0';
}

uint32_t oar_class_of(oar_status status, oar_status cause) {
    return oar_status_class(status) | (oar_status_class(cause) & OAR_CLASS_FATAL);
}

oar_status oar_failed_with(const struct oar_failure *f) {
    struct oar_thread *t = oar_current_thread();
    if (t == NULL) return f->status;
    t->failures++;
    t->detail.status = f->status;
    t->detail.cause = f->cause;
    t->detail.class_bits = oar_class_of(f->status, f->cause);
    t->detail.leader = f->leader;
    t->detail.system_error = f->system_error;
    const char *text = f->text == NULL ? oar_status_text(f->status) : f->text;
    store_string(&t->text, &t->text_cap, text, f->text == NULL ? strlen(text) : f->text_len);
    store_string(&t->address, &t->address_cap, f->address, f->address == NULL ? 0 : f->address_len);
    return f->status;
}

oar_status oar_failed_because(oar_status status, oar_status cause, const char *text) {
    struct oar_failure f = {.status = status, .cause = cause, .text = text, .text_len = strlen(text)};
    return oar_failed_with(&f);
}

oar_status oar_failed(oar_status status, const char *format, ...) {
    char text[512];
    struct oar_failure f = {.status = status, .cause = status};
    if (format != NULL) {
        va_list args;
        va_start(args, format);
        int n = vsnprintf(text, sizeof text, format, args);
        va_end(args);
        f.text = text;
        f.text_len = n < 0 ? 0 : (size_t)n < sizeof text ? (size_t)n : sizeof text - 1;
    }
    return oar_failed_with(&f);
}

const char *oar_last_error(void) { return current == NULL || current->text == NULL ? "" : current->text; }

oar_status oar_last_error_detail(oar_error_detail *detail) {
    oar_error_detail now = {.struct_size = sizeof now, .leader_address = ""};
    if (current != NULL) now = current->detail;
    now.leader_address = current == NULL || current->address == NULL ? "" : current->address;
    return oar_struct_copy_out(detail, &now, sizeof now, "oar_error_detail", sizeof now);
}

oar_status oar_check_may_wait(void) {
    if (current != NULL && current->callbacks > 0)
        return oar_failed(OAR_ERR_WOULD_DEADLOCK, "a callback must not wait for the library, because that could deadlock; "
                                                  "use the non-blocking _async and _queued functions instead");
    return OAR_OK;
}

oar_status oar_check_timeout(int64_t timeout) {
    if (timeout >= OAR_FOREVER) return OAR_OK;
    return oar_failed(OAR_ERR_ARGUMENT, "invalid timeout %lld: it must be non-negative or OAR_FOREVER", (long long)timeout);
}

char *oar_text_with_timeout(const char *text, int64_t timeout) {
    static const char *const units[] = {"ns", "us", "ms", "s"};
    double length = (double)timeout;
    size_t unit = 0;
    for (; length >= 1000 && unit < 3; unit++) length /= 1000;
    char *longer;
    return asprintf(&longer, "%s (the timeout was %.4g %s)", text, length, units[unit]) < 0 ? NULL : longer;
}

oar_status oar_name_timeout(oar_status status, int64_t timeout) {
    if (status == OAR_OK || timeout <= 0) return status;
    if (current == NULL || current->detail.status != status || current->detail.cause != OAR_ERR_TIMEOUT) return status;
    char *text = oar_text_with_timeout(oar_last_error(), timeout);
    if (text != NULL) store_string(&current->text, &current->text_cap, text, strlen(text));
    free(text);
    return status;
}

void oar_callback_enter(void) {
    struct oar_thread *t = oar_current_thread();
    /* Without memory for the thread's state, the library only loses its detection of calls that would deadlock. */
    if (t == NULL) return;
    t->callbacks++;
    t->failures_before_callback = t->failures;
    oar_use_host_signals(t);
}

char *oar_callback_leave(void) {
    if (current == NULL || current->callbacks == 0) return NULL;
    current->callbacks--;
    oar_use_go_signals(current);
    char *text = current->fail_text;
    current->fail_text = NULL;
    return text;
}

const char *oar_explanation_of(oar_status status, uint64_t failures_before) {
    if (current == NULL || current->failures == failures_before || current->detail.status != status) return NULL;
    return oar_last_error();
}

oar_status oar_fail(const char *text) {
    struct oar_thread *t = oar_current_thread();
    if (t == NULL) return OAR_ERR_STATE_MACHINE;
    free(t->fail_text);
    t->fail_text = text == NULL ? NULL : strdup(text);
    return OAR_ERR_STATE_MACHINE;
}

static oar_status check_size(const void *s, const char *name, size_t first, size_t now, uint32_t *size) {
    if (s == NULL) return oar_failed(OAR_ERR_ARGUMENT, "the %s is NULL", name);
    memcpy(size, s, sizeof *size);
    if (*size >= first && *size % 4 == 0 && *size <= first + 4096) return OAR_OK;
    return oar_failed(OAR_ERR_STRUCT_SIZE, "%s.struct_size is %u, but must be %zu: initialise the struct with OAR_INIT", name, *size, now);
}

oar_status oar_struct_copy_in(void *to, size_t size, const void *from, const char *name, size_t first) {
    uint32_t caller_size = 0;
    OAR_TRY(check_size(from, name, first, size, &caller_size));
    for (size_t i = size; i < caller_size; i++)
        if (((const unsigned char *)from)[i] != 0)
            return oar_failed(OAR_ERR_STRUCT_SIZE, "%s sets a field that needs a newer library (struct_size is %u; this library supports %zu)", name, caller_size, size);
    memset(to, 0, size);
    memcpy(to, from, caller_size < size ? caller_size : size);
    return OAR_OK;
}

oar_status oar_struct_copy_out(void *to, const void *from, size_t size, const char *name, size_t first) {
    uint32_t caller_size = 0;
    OAR_TRY(check_size(to, name, first, size, &caller_size));
    /* Extra bytes that are not zero mean that OAR_INIT was not called, so struct_size cannot be trusted. */
    for (size_t i = size; i < caller_size; i++)
        if (((const unsigned char *)to)[i] != 0)
            return oar_failed(OAR_ERR_STRUCT_SIZE, "%s.struct_size is %u, but must be %zu: initialise the struct with OAR_INIT", name, caller_size, size);
    memset(to, 0, caller_size);
    memcpy(to, from, caller_size < size ? caller_size : size);
    memcpy(to, &caller_size, sizeof caller_size);
    return OAR_OK;
}

static void *count_allocation(void *memory, size_t bytes) {
    if (memory == NULL) {
        oar_failed(OAR_ERR_NO_MEMORY, "out of memory allocating %zu bytes", bytes);
        return NULL;
    }
    atomic_fetch_add_explicit(&oar_bytes_allocated, bytes, memory_order_relaxed);
    return memory;
}

void *oar_alloc(size_t bytes) { return count_allocation(calloc(1, bytes), bytes); }

void *oar_alloc_raw(size_t bytes) { return count_allocation(malloc(bytes), bytes); }

void oar_release(void *memory, size_t bytes) {
    if (memory == NULL) return;
    atomic_fetch_sub_explicit(&oar_bytes_allocated, bytes, memory_order_relaxed);
    free(memory);
}

void oar_free(void *memory) { free(memory); }

extern void __lsan_register_root_region(const void *begin, size_t size) __attribute__((weak));

bool oar_has_leak_sanitizer(void) { return __lsan_register_root_region != NULL; }

void oar_register_root_region(uintptr_t begin, uintptr_t end) { __lsan_register_root_region((const void *)begin, end - begin); }

uintptr_t oar_vdso(void) { return getauxval(AT_SYSINFO_EHDR); }

struct timespec oar_deadline(int64_t timeout) {
    struct timespec t;
    (void)clock_gettime(CLOCK_MONOTONIC, &t); /* cannot fail with this clock */
    if (timeout < 0) {
        t.tv_sec = INT64_MAX / 1000000000;
        return t;
    }
    t.tv_sec += timeout / 1000000000;
    t.tv_nsec += timeout % 1000000000;
    if (t.tv_nsec >= 1000000000) {
        t.tv_sec++;
        t.tv_nsec -= 1000000000;
    }
    return t;
}

void oar_cond_init(pthread_cond_t *cond) {
    pthread_condattr_t attr;
    (void)pthread_condattr_init(&attr);
    (void)pthread_condattr_setclock(&attr, CLOCK_MONOTONIC); /* glibc always supports this clock */
    (void)pthread_cond_init(cond, &attr);
    (void)pthread_condattr_destroy(&attr);
}
