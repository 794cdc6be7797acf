// The functions of instar.h, and a default for every export that a module need not define.

#include "instar.h"

#include <stdlib.h>
#include <string.h>

// The digits of the largest 64-bit number.
#define MAX_DIGITS 20

static uint8_t *allocate(size_t size) {
  uint8_t *bytes = malloc(size > 0 ? size : 1);
  if (bytes == NULL) {
    abort();
  }
  return bytes;
}

instar_bytes instar_text(const char *text) { return (instar_bytes){(uint8_t *)text, strlen(text)}; }

instar_bytes instar_concat(instar_bytes first, instar_bytes second) {
  instar_bytes both = {allocate(first.len + second.len), first.len + second.len};
  if (first.len > 0) {
    memcpy(both.ptr, first.ptr, first.len);
  }
  if (second.len > 0) {
    memcpy(both.ptr + first.len, second.ptr, second.len);
  }
  return both;
}

bool instar_starts_with(instar_bytes bytes, const char *prefix) {
  size_t length = strlen(prefix);
  return length == 0 || (bytes.len >= length && memcmp(bytes.ptr, prefix, length) == 0);
}

bool instar_equals(instar_bytes bytes, const char *text) {
  return bytes.len == strlen(text) && instar_starts_with(bytes, text);
}

bool instar_is(const module_string_t *procedure, const char *name) {
  return instar_equals((instar_bytes){procedure->ptr, procedure->len}, name);
}

bool instar_has_path(const module_string_t *procedure, const char *name, instar_bytes *path) {
  instar_bytes whole = {procedure->ptr, procedure->len};
  size_t slash = strlen(name);
  if (whole.len <= slash || whole.ptr[slash] != '/' || !instar_starts_with(whole, name)) {
    return false;
  }
  *path = (instar_bytes){whole.ptr + slash + 1, whole.len - slash - 1};
  return true;
}

bool instar_parse_number(instar_bytes text, uint64_t *number) {
  while (text.len > 0 && memchr(" \t\r\n", text.ptr[text.len - 1], 4) != NULL) {
    text.len--;
  }
  if (text.len == 0) {
    return false;
  }
  uint64_t parsed = 0;
  for (size_t at = 0; at < text.len; at++) {
    uint8_t digit = (uint8_t)(text.ptr[at] - '0');
    if (digit > 9 || parsed > UINT64_MAX / 10 || parsed * 10 > UINT64_MAX - digit) {
      return false;
    }
    parsed = parsed * 10 + digit;
  }
  *number = parsed;
  return true;
}

instar_bytes instar_format_number(uint64_t number) {
  instar_bytes text = {allocate(MAX_DIGITS) + MAX_DIGITS, 0};
  do {
    *--text.ptr = (uint8_t)('0' + number % 10);
    text.len++;
    number /= 10;
  } while (number > 0);
  return text;
}

instar_bytes instar_user(void) {
  instar_module_context_actor_t caller;
  instar_module_context_caller(&caller);
  if (caller.tag != INSTAR_MODULE_CONTEXT_ACTOR_USER) {
    return instar_text("");
  }
  return (instar_bytes){caller.val.user.name.ptr, caller.val.user.name.len};
}

void instar_log(instar_module_log_level_t level, const char *message) {
  module_string_t line;
  module_string_set(&line, message);
  instar_module_log_write(level, &line);
}

bool instar_reject(module_rejection_t *rejection, instar_code code, const char *message) {
  rejection->code = code;
  module_string_dup(&rejection->message, message);
  return false;
}

bool instar_refused(module_rejection_t *rejection, instar_module_kv_refusal_t refusal) {
  switch (refusal) {
  case INSTAR_MODULE_KV_REFUSAL_NOT_GRANTED:
    return instar_reject(rejection, INSTAR_PERMISSION_DENIED,
                         "the module was not granted this key: see `module activate --grant`");
  case INSTAR_MODULE_KV_REFUSAL_TOO_MUCH:
    return instar_reject(rejection, INSTAR_RESOURCE_EXHAUSTED, "one call cannot write so much");
  case INSTAR_MODULE_KV_REFUSAL_READ_ONLY:
    return instar_reject(rejection, INSTAR_INTERNAL, "`admit` and `query` cannot write");
  default:
    return instar_reject(rejection, INSTAR_INVALID_ARGUMENT, "key is not provided");
  }
}

static instar_bytes hex(instar_bytes bytes) {
  static const char DIGITS[] = "0123456789abcdef";
  instar_bytes text = {allocate(2 * bytes.len), 2 * bytes.len};
  for (size_t at = 0; at < bytes.len; at++) {
    text.ptr[2 * at] = (uint8_t)DIGITS[bytes.ptr[at] >> 4];
    text.ptr[2 * at + 1] = (uint8_t)DIGITS[bytes.ptr[at] & 15];
  }
  return text;
}

static void append(instar_bytes *message, const char *name, instar_bytes value) {
  *message = instar_concat(instar_concat(*message, instar_text(name)), value);
}

bool instar_wait(module_rejection_t *rejection, instar_condition condition) {
  instar_bytes message = instar_text("instar.wait");
  for (size_t at = 0; at < condition.key_count; at++) {
    append(&message, " key=", hex(condition.keys[at]));
  }
  for (size_t at = 0; at < condition.row_count; at++) {
    append(&message, " row=", hex(condition.rows[at]));
  }
  if (condition.after_ms > 0) {
    append(&message, " after_ms=", instar_format_number(condition.after_ms));
  }
  if (condition.timeout_ms > 0) {
    append(&message, " timeout_ms=", instar_format_number(condition.timeout_ms));
    append(&message, " result=", hex(condition.result));
  }
  *rejection = (module_rejection_t){INSTAR_FAILED_PRECONDITION, {message.ptr, message.len}};
  return false;
}

// The linker uses a weak definition only if the module has none of its own.
#define DEFAULT __attribute__((weak))

DEFAULT bool exports_module_init(instar_bytes *config, module_string_t *err) {
  module_string_set(err, "this module takes no configuration");
  return config->len == 0;
}

DEFAULT bool exports_module_call(module_string_t *procedure, instar_bytes *argument,
                                 module_moment_t *moment, instar_bytes *ret,
                                 module_rejection_t *err) {
  (void)procedure, (void)argument, (void)moment, (void)ret;
  return instar_reject(err, INSTAR_UNIMPLEMENTED, "there is no such procedure");
}

DEFAULT bool exports_module_query(module_string_t *procedure, instar_bytes *argument,
                                  instar_bytes *cursor, module_moment_t *moment, module_page_t *ret,
                                  module_rejection_t *err) {
  (void)procedure, (void)argument, (void)cursor, (void)moment, (void)ret;
  return instar_reject(err, INSTAR_UNIMPLEMENTED, "there is no such query");
}

DEFAULT bool exports_module_admit(module_list_operation_t *operations, module_moment_t *moment,
                                  module_list_string_t *warnings, module_rejection_t *err) {
  (void)operations, (void)moment, (void)err;
  *warnings = (module_list_string_t){NULL, 0};
  return true;
}

DEFAULT void exports_module_react(module_list_event_t *events, module_moment_t *moment) {
  (void)events, (void)moment;
}

DEFAULT bool exports_module_on_timer(instar_bytes *name, instar_bytes *payload,
                                     module_moment_t *moment, module_rejection_t *err) {
  (void)name, (void)payload, (void)moment;
  return instar_reject(err, INSTAR_UNIMPLEMENTED, "the module set a timer, but has no handler");
}
