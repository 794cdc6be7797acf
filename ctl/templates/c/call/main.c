// A starter module with a counter: the procedure `add` adds to it, and the query `get` reads it.
// The optional configuration is the counter's maximum. Grant the module `/{name}/`.

#include "instar.h"

#define COUNT_KEY "/{name}/count"

static uint64_t maximum;

void exports_module_describe(module_description_t *ret) {
  module_string_set(&ret->name, "{name}");
  module_string_set(&ret->version, "0.1.0");
  ret->serves = MODULE_SERVED_CALL;
}

bool exports_module_init(instar_bytes *config, module_string_t *err) {
  maximum = UINT64_MAX;
  if (config->len > 0 && !instar_parse_number(*config, &maximum)) {
    module_string_set(err, "the configuration must be a number: the counter's maximum");
    return false;
  }
  return true;
}

static bool read_count(uint64_t *count, module_rejection_t *err) {
  instar_bytes key = instar_text(COUNT_KEY);
  instar_module_kv_option_key_value_t found;
  instar_module_kv_refusal_t refusal;
  if (!instar_module_kv_get(&key, &found, &refusal)) {
    return instar_refused(err, refusal);
  }
  *count = 0;
  if (found.is_some && !instar_parse_number(found.val.value, count)) {
    return instar_reject(err, INSTAR_FAILED_PRECONDITION, COUNT_KEY " is not a number");
  }
  return true;
}

bool exports_module_call(module_string_t *procedure, instar_bytes *argument,
                         module_moment_t *moment, instar_bytes *ret, module_rejection_t *err) {
  (void)moment;
  uint64_t before, by;
  if (!instar_is(procedure, "add")) {
    return instar_reject(err, INSTAR_UNIMPLEMENTED, "the only procedure is `add`");
  }
  if (!instar_parse_number(*argument, &by)) {
    return instar_reject(err, INSTAR_INVALID_ARGUMENT, "the argument must be a number");
  }
  if (!read_count(&before, err)) {
    return false;
  }
  if (before > maximum || by > maximum - before) {
    return instar_reject(err, INSTAR_OUT_OF_RANGE, "the count would exceed the maximum");
  }
  instar_bytes key = instar_text(COUNT_KEY);
  instar_module_kv_refusal_t refusal;
  *ret = instar_format_number(before + by);
  return instar_module_kv_put(&key, ret, 0, &refusal) || instar_refused(err, refusal);
}

bool exports_module_query(module_string_t *procedure, instar_bytes *argument, instar_bytes *cursor,
                          module_moment_t *moment, module_page_t *ret, module_rejection_t *err) {
  (void)argument, (void)cursor, (void)moment;
  uint64_t count;
  if (!instar_is(procedure, "get")) {
    return instar_reject(err, INSTAR_UNIMPLEMENTED, "the only query is `get`");
  }
  if (!read_count(&count, err)) {
    return false;
  }
  *ret = (module_page_t){.body = instar_format_number(count)};
  return true;
}
