// A module whose activation hook has three steps. Each puts the key /steps.

#include "instar.h"

void exports_module_describe(module_description_t *ret) {
  module_string_set(&ret->name, "migrating");
  module_string_set(&ret->version, "VERSION");
  ret->serves = 0;
}

bool exports_module_query(module_string_t *procedure, instar_bytes *argument, instar_bytes *cursor,
                          module_moment_t *moment, module_page_t *ret, module_rejection_t *err) {
  (void)argument, (void)cursor, (void)moment;
  ret->body = instar_text("{\"instar.describe\":{\"procedures\":[],\"on_activate\":true}}");
  ret->next = instar_text("");
  return instar_is(procedure, INSTAR_DESCRIBE_QUERY) ||
         instar_reject(err, INSTAR_UNIMPLEMENTED, "there is no such query");
}

bool exports_module_on_timer(instar_bytes *name, instar_bytes *payload, module_moment_t *moment,
                             module_rejection_t *err) {
  (void)moment;
  instar_bytes key = instar_text("/steps"), next = instar_concat(*payload, instar_text("+"));
  instar_bytes value = instar_concat(instar_text("VERSION"), next);
  instar_module_kv_refusal_t refusal;
  instar_module_timer_refusal_t timer_refusal;
  bool is_done = instar_equals(*name, INSTAR_ACTIVATE_TIMER) &&
                 instar_module_kv_put(&key, &value, 0, &refusal) &&
                 (next.len == 3 || instar_module_timer_set(name, 0, 0, &next, &timer_refusal));
  return is_done || instar_reject(err, INSTAR_INTERNAL, "the step failed");
}
