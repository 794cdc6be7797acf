// Tests the helpers of the C SDK that no template uses.

#include "instar_test.h"

int main(void) {
  instar_bytes keys[] = {instar_text("/a"), instar_text("")}, row = {(uint8_t *)"\0\xff", 2}, path;
  instar_condition condition = {.keys = keys, .key_count = 2, .rows = &row, .row_count = 1,
                                .after_ms = 5, .timeout_ms = 30000, .result = instar_text("{}")};
  module_rejection_t wait;
  INSTAR_CHECK(!instar_wait(&wait, condition) && wait.code == INSTAR_FAILED_PRECONDITION);
  INSTAR_CHECK(instar_is(
      &wait.message, "instar.wait key=2f61 key= row=00ff after_ms=5 timeout_ms=30000 result=7b7d"));

  module_string_t procedure;
  module_string_set(&procedure, "push/a/b");
  INSTAR_CHECK(instar_has_path(&procedure, "push", &path) && instar_equals(path, "a/b"));
  INSTAR_CHECK(!instar_has_path(&procedure, "pus", &path));
  INSTAR_CHECK(!instar_has_path(&procedure, "push/a/b", &path));
}
