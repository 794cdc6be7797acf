// The header of a module in C.
//
// `module.h` declares the host's imports (`instar_module_kv_get` and so on) and the exports. It is
// generated from the WIT interface into `target/module`. A module defines
// `exports_module_describe`, and those other exports that it needs. Every call starts from the
// memory that `exports_module_init` left, so nothing needs to be freed.
#ifndef INSTAR_H
#define INSTAR_H

#include "module.h"

typedef module_list_u8_t instar_bytes;

// The gRPC status codes that a rejection may use.
typedef enum {
  INSTAR_INVALID_ARGUMENT = 3,
  INSTAR_NOT_FOUND = 5,
  INSTAR_ALREADY_EXISTS = 6,
  INSTAR_PERMISSION_DENIED = 7,
  INSTAR_RESOURCE_EXHAUSTED = 8,
  INSTAR_FAILED_PRECONDITION = 9,
  INSTAR_ABORTED = 10,
  INSTAR_OUT_OF_RANGE = 11,
  INSTAR_UNIMPLEMENTED = 12,
  INSTAR_INTERNAL = 13,
} instar_code;

// The bytes of a C string, without a copy.
instar_bytes instar_text(const char *text);
instar_bytes instar_concat(instar_bytes first, instar_bytes second);
bool instar_equals(instar_bytes bytes, const char *text);
bool instar_starts_with(instar_bytes bytes, const char *prefix);
// Whether a procedure has this name.
bool instar_is(const module_string_t *procedure, const char *name);
// Whether a procedure has this name, a slash and a path, as `push/mail` does. Under a mount,
// operators grant permissions by path, so it must act only on what that names.
bool instar_has_path(const module_string_t *procedure, const char *name, instar_bytes *path);

// The query that lists a module's procedures, and the timer of its activation hook: see
// wit/README.md.
#define INSTAR_DESCRIBE_QUERY "instar.describe"
#define INSTAR_ACTIVATE_TIMER "instar.activate"

// Parses a decimal number, which white space may follow. Returns false if there is none, or if it
// is too large.
bool instar_parse_number(instar_bytes text, uint64_t *number);
instar_bytes instar_format_number(uint64_t number);

// The caller's user name, or no bytes if the caller is not an authenticated client.
instar_bytes instar_user(void);
void instar_log(instar_module_log_level_t level, const char *message);

// These two fill in a rejection and return false, for an export to return.
bool instar_reject(module_rejection_t *rejection, instar_code code, const char *message);
bool instar_refused(module_rejection_t *rejection, instar_module_kv_refusal_t refusal);

// What a call waits for. Fields that are zero are not used.
typedef struct {
  // Prefixes of keys and of private rows. The call waits for a put or delete under one of them.
  const instar_bytes *keys, *rows;
  size_t key_count, row_count;
  // Runs the procedure again after this time, even if nothing has changed.
  uint64_t after_ms;
  // Ends the call with `result` this long after it has arrived, or at once in a transaction.
  uint64_t timeout_ms;
  instar_bytes result;
} instar_condition;

// Makes a call wait, and returns false. Its writes are discarded. The host runs the procedure again
// when the condition may hold. The prefixes and the result may have about 2,000 bytes in all.
bool instar_wait(module_rejection_t *rejection, instar_condition condition);

#endif
