// A starter module that rejects values that are not whole numbers, unless the user `root` writes
// them. Grant it the prefixes that it should check.

#include "instar.h"

void exports_module_describe(module_description_t *ret) {
  module_string_set(&ret->name, "{name}");
  module_string_set(&ret->version, "0.1.0");
  ret->serves = MODULE_SERVED_ADMIT;
}

bool exports_module_admit(module_list_operation_t *operations, module_moment_t *moment,
                          module_list_string_t *warnings, module_rejection_t *err) {
  (void)moment;
  static module_string_t warning;
  *warnings = (module_list_string_t){&warning, 0};
  for (size_t at = 0; at < operations->len; at++) {
    const module_operation_t *operation = &operations->ptr[at];
    uint64_t number;
    if (operation->tag != MODULE_OPERATION_PUT ||
        instar_parse_number(operation->val.put.value, &number)) {
      continue;
    }
    if (!instar_equals(instar_user(), "root")) {
      return instar_reject(err, INSTAR_FAILED_PRECONDITION, "this key takes whole numbers only");
    }
    module_string_set(&warning, "root wrote a value that is not a whole number");
    warnings->len = 1;
  }
  return true;
}
