// The host's imports for native tests: see instar_test.h.

#include "instar_test.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

// The most keys or rows that a read returns.
#define MAX_READ 1000
// The default fuel of a call. Native code uses none of it.
#define FUEL 1000000000

typedef instar_module_kv_key_value_t entry;
// Sorted by key.
typedef instar_module_kv_list_key_value_t table;

const char *instar_test_user;
// 2030-01-01 00:00:00 UTC.
uint64_t instar_test_wall_time_ms = 1893456000000;

static table keys, rows, timers, leases;

void instar_test_check(bool holds, const char *condition, const char *file, int line) {
  if (!holds) {
    fprintf(stderr, "%s:%d: check failed: %s\n", file, line, condition);
    exit(1);
  }
}

static void *resize(void *allocated, size_t size) {
  void *resized = realloc(allocated, size > 0 ? size : 1);
  INSTAR_CHECK(resized != NULL);
  return resized;
}

static instar_bytes copy(instar_bytes bytes) { return instar_concat(bytes, instar_text("")); }

static int compare(instar_bytes left, instar_bytes right) {
  size_t common = left.len < right.len ? left.len : right.len;
  int order = common > 0 ? memcmp(left.ptr, right.ptr, common) : 0;
  return order != 0 ? order : (left.len > right.len) - (left.len < right.len);
}

// The position of the first entry that is not before `key`.
static size_t seek(const table *entries, instar_bytes key) {
  size_t at = 0;
  while (at < entries->len && compare(entries->ptr[at].key, key) < 0) {
    at++;
  }
  return at;
}

static entry *find(const table *entries, instar_bytes key) {
  size_t at = seek(entries, key);
  return at < entries->len && compare(entries->ptr[at].key, key) == 0 ? &entries->ptr[at] : NULL;
}

// The number of entries in a range, up to `limit`.
static uint32_t count(const table *entries, instar_bytes start, instar_bytes end, uint32_t limit) {
  size_t first = seek(entries, start), last = end.len == 0 ? entries->len : seek(entries, end);
  size_t found = last > first ? last - first : 0;
  return found < limit ? (uint32_t)found : limit;
}

// Removes `number` entries, beginning at `start`.
static void erase(table *entries, instar_bytes start, size_t number) {
  if (number > 0) {
    size_t at = seek(entries, start);
    entries->len -= number;
    memmove(entries->ptr + at, entries->ptr + at + number, (entries->len - at) * sizeof(entry));
  }
}

static bool discard(table *entries, instar_bytes key) {
  bool exists = find(entries, key) != NULL;
  erase(entries, key, exists);
  return exists;
}

static void put(table *entries, instar_bytes key, instar_bytes value, int64_t lease) {
  discard(entries, key);
  size_t at = seek(entries, key);
  entries->ptr = resize(entries->ptr, (entries->len + 1) * sizeof(entry));
  memmove(entries->ptr + at + 1, entries->ptr + at, (entries->len - at) * sizeof(entry));
  entries->ptr[at] = (entry){.key = copy(key), .value = copy(value), .lease = lease};
  entries->len++;
}

// Copies a range, because a module may change what it has read.
static table read_range(const table *entries, instar_bytes start, instar_bytes end,
                        uint32_t limit) {
  size_t first = seek(entries, start);
  size_t number = count(entries, start, end, limit < MAX_READ ? limit : MAX_READ);
  table found = {resize(NULL, number * sizeof(entry)), number};
  for (size_t at = 0; at < number; at++) {
    entry from = entries->ptr[first + at];
    found.ptr[at] = (entry){.key = copy(from.key), .value = copy(from.value), .lease = from.lease};
  }
  return found;
}

static bool has(const table *entries, const char *key, const char *value) {
  const entry *found = find(entries, instar_text(key));
  return value == NULL ? found == NULL : found != NULL && instar_equals(found->value, value);
}

void instar_test_put(const char *key, const char *value) {
  put(&keys, instar_text(key), instar_text(value), 0);
}

bool instar_test_has(const char *key, const char *value) { return has(&keys, key, value); }

bool instar_test_has_row(const char *key, const char *value) { return has(&rows, key, value); }

bool instar_test_has_timer(const char *name, const char *payload) {
  return has(&timers, name, payload);
}

bool instar_module_kv_get(instar_bytes *key, instar_module_kv_option_key_value_t *ret,
                          instar_module_kv_refusal_t *err) {
  *err = INSTAR_MODULE_KV_REFUSAL_NO_KEY;
  ret->is_some = find(&keys, *key) != NULL;
  if (ret->is_some) {
    ret->val = read_range(&keys, *key, instar_text(""), 1).ptr[0];
  }
  return key->len > 0;
}

bool instar_module_kv_range(instar_bytes *start, instar_bytes *end, uint32_t limit, bool keys_only,
                            table *ret, instar_module_kv_refusal_t *err) {
  (void)err;
  *ret = read_range(&keys, *start, *end, limit);
  for (size_t at = 0; keys_only && at < ret->len; at++) {
    ret->ptr[at] = (entry){.key = ret->ptr[at].key};
  }
  return true;
}

bool instar_module_kv_put(instar_bytes *key, instar_bytes *value, int64_t lease,
                          instar_module_kv_refusal_t *err) {
  *err = INSTAR_MODULE_KV_REFUSAL_NO_KEY;
  if (key->len > 0) {
    put(&keys, *key, *value, lease);
  }
  return key->len > 0;
}

bool instar_module_kv_delete(instar_bytes *key, instar_module_kv_refusal_t *err) {
  *err = INSTAR_MODULE_KV_REFUSAL_NO_KEY;
  discard(&keys, *key);
  return key->len > 0;
}

bool instar_module_kv_delete_range(instar_bytes *start, instar_bytes *end, uint32_t limit,
                                   uint32_t *ret, instar_module_kv_refusal_t *err) {
  (void)err;
  *ret = count(&keys, *start, *end, limit);
  erase(&keys, *start, *ret);
  return true;
}

bool instar_module_store_get(instar_bytes *key, instar_bytes *ret) {
  const entry *found = find(&rows, *key);
  if (found != NULL) {
    *ret = copy(found->value);
  }
  return found != NULL;
}

void instar_module_store_scan(instar_bytes *start, instar_bytes *end, uint32_t limit,
                              instar_module_store_list_row_t *ret) {
  table found = read_range(&rows, *start, *end, limit);
  ret->ptr = resize(NULL, found.len * sizeof(*ret->ptr));
  ret->len = found.len;
  for (size_t at = 0; at < found.len; at++) {
    ret->ptr[at] = (instar_module_store_row_t){found.ptr[at].key, found.ptr[at].value};
  }
}

bool instar_module_store_put(instar_bytes *key, instar_bytes *value,
                             instar_module_store_refusal_t *err) {
  (void)err;
  put(&rows, *key, *value, 0);
  return true;
}

bool instar_module_store_delete(instar_bytes *key, instar_module_store_refusal_t *err) {
  (void)err;
  discard(&rows, *key);
  return true;
}

bool instar_module_store_delete_range(instar_bytes *start, instar_bytes *end, uint32_t limit,
                                      uint32_t *ret, instar_module_store_refusal_t *err) {
  (void)err;
  *ret = count(&rows, *start, *end, limit);
  erase(&rows, *start, *ret);
  return true;
}

bool instar_module_lease_grant(uint32_t ttl_seconds, int64_t *ret,
                               instar_module_lease_refusal_t *err) {
  static int64_t last;
  (void)ttl_seconds, (void)err;
  *ret = ++last;
  put(&leases, instar_format_number((uint64_t)last), instar_text(""), 0);
  return true;
}

bool instar_module_lease_revoke(int64_t id, instar_module_lease_refusal_t *err) {
  *err = INSTAR_MODULE_LEASE_REFUSAL_NOT_FOUND;
  if (!discard(&leases, instar_format_number((uint64_t)id))) {
    return false;
  }
  for (size_t at = keys.len; at-- > 0;) {
    if (keys.ptr[at].lease == id) {
      discard(&keys, keys.ptr[at].key);
    }
  }
  return true;
}

bool instar_module_timer_set(instar_bytes *name, uint64_t after_ms, uint64_t every_ms,
                             instar_bytes *payload, instar_module_timer_refusal_t *err) {
  (void)after_ms, (void)every_ms, (void)err;
  put(&timers, *name, *payload, 0);
  return true;
}

bool instar_module_timer_cancel(instar_bytes *name, instar_module_timer_refusal_t *err) {
  (void)err;
  discard(&timers, *name);
  return true;
}

void instar_module_context_caller(instar_module_context_actor_t *ret) {
  *ret = (instar_module_context_actor_t){.tag = INSTAR_MODULE_CONTEXT_ACTOR_ANONYMOUS};
  if (instar_test_user != NULL) {
    ret->tag = INSTAR_MODULE_CONTEXT_ACTOR_USER;
    module_string_dup(&ret->val.user.name, instar_test_user);
  }
}

uint64_t instar_module_context_wall_time_ms(void) { return instar_test_wall_time_ms; }

// `rand` is not seeded, so every run of a test gets the same bytes.
void instar_module_context_random(uint32_t length, instar_bytes *ret) {
  *ret = (instar_bytes){resize(NULL, length), length};
  for (size_t at = 0; at < length; at++) {
    ret->ptr[at] = (uint8_t)rand();
  }
}

uint64_t instar_module_context_fuel_left(void) { return FUEL; }

void instar_module_log_write(instar_module_log_level_t level, module_string_t *message) {
  static const char *const LEVELS[] = {"debug", "info", "warn", "error"};
  printf("%s: %.*s\n", LEVELS[level % 4], (int)message->len, (const char *)message->ptr);
}

// The generated module.c defines these three, but it compiles only for WebAssembly.
void module_string_set(module_string_t *ret, const char *text) {
  *ret = (module_string_t){(uint8_t *)text, strlen(text)};
}

void module_string_dup_n(module_string_t *ret, const char *text, size_t length) {
  *ret = (module_string_t){copy((instar_bytes){(uint8_t *)text, length}).ptr, length};
}

void module_string_dup(module_string_t *ret, const char *text) {
  module_string_dup_n(ret, text, strlen(text));
}
