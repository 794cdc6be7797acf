;; Connects the JavaScript engine, QuickJS, to Instar's module interface. `tools/link.js` merges
;; this module, the engine and the bundled JavaScript into one core module.
;;
;; This file only moves flat arguments between Wasm and JavaScript. `imports.ts` and `exports.ts`
;; know the layouts of records, and `engine.ts` describes the functions that they get from here.
;;
;; A JavaScript value is an i64 with a tag in its upper half: -1 for an object, 0 for an integer,
;; 3 for undefined and 6 for "an exception is pending". The engine's version is pinned for that.
(module
  (import "engine" "memory" (memory 0))
  (import "engine" "__indirect_function_table" (table 0 funcref))
  (import "engine" "__stack_pointer" (global $stack_pointer (mut i32)))
  (import "engine" "_initialize" (func $initialize_libc))
  (import "engine" "malloc" (func $malloc (param i32) (result i32)))
  (import "engine" "realloc" (func $realloc (param i32 i32) (result i32)))
  (import "engine" "free" (func $free (param i32)))
  (import "engine" "qjs_init" (func $start_engine (result i32)))
  (import "engine" "qjs_get_context_ptr" (func $get_context (result i32)))
  (import "engine" "qjs_set_max_stack_size" (func $set_stack_size (param i32)))
  (import "engine" "qjs_run_gc" (func $run_gc))
  (import "engine" "qjs_set_gc_threshold" (func $set_gc_threshold (param i32)))
  (import "engine" "JS_Eval" (func $eval (param i32 i32 i32 i32 i32) (result i64)))
  (import "engine" "JS_ParseJSON" (func $parse (param i32 i32 i32 i32) (result i64)))
  (import "engine" "JS_Call" (func $call (param i32 i64 i64 i32 i32) (result i64)))
  (import "engine" "JS_GetException" (func $get_exception (param i32) (result i64)))
  (import "engine" "JS_DupValue" (func $retain (param i32 i64) (result i64)))
  (import "engine" "JS_ToInt64Ext" (func $to_i64 (param i32 i32 i64) (result i32)))
  (import "engine" "JS_NewStringLen" (func $new_string (param i32 i32 i32) (result i64)))
  (import "engine" "JS_ToCStringLen2" (func $to_utf8 (param i32 i32 i64 i32) (result i32)))
  (import "engine" "JS_FreeCString" (func $free_utf8 (param i32 i32)))
  (import "engine" "JS_NewUint8ArrayCopy" (func $new_bytes (param i32 i32 i32) (result i64)))
  (import "engine" "JS_GetUint8Array" (func $get_bytes (param i32 i32 i64) (result i32)))
  (import "engine" "JS_NewArray" (func $new_array (param i32) (result i64)))
  (import "engine" "JS_SetPropertyUint32" (func $set_item (param i32 i64 i32 i64) (result i32)))
  (import "engine" "JS_NewArrayBuffer"
    (func $new_buffer (param i32 i32 i32 i32 i32 i32 i32) (result i64)))
  (import "engine" "JS_NewCFunction2"
    (func $new_function (param i32 i32 i32 i32 i32 i32) (result i64)))

  (import "instar:module/kv@2.0.0" "get" (func $kv.get (param i32 i32 i32)))
  (import "instar:module/kv@2.0.0" "range" (func $kv.range (param i32 i32 i32 i32 i32 i32 i32)))
  (import "instar:module/kv@2.0.0" "put" (func $kv.put (param i32 i32 i32 i32 i64 i32)))
  (import "instar:module/kv@2.0.0" "delete" (func $kv.delete (param i32 i32 i32)))
  (import "instar:module/kv@2.0.0" "delete-range"
    (func $kv.delete_range (param i32 i32 i32 i32 i32 i32)))
  (import "instar:module/store@2.0.0" "get" (func $store.get (param i32 i32 i32)))
  (import "instar:module/store@2.0.0" "scan" (func $store.scan (param i32 i32 i32 i32 i32 i32)))
  (import "instar:module/store@2.0.0" "put" (func $store.put (param i32 i32 i32 i32 i32)))
  (import "instar:module/store@2.0.0" "delete" (func $store.delete (param i32 i32 i32)))
  (import "instar:module/store@2.0.0" "delete-range"
    (func $store.delete_range (param i32 i32 i32 i32 i32 i32)))
  (import "instar:module/lease@2.0.0" "grant" (func $lease.grant (param i32 i32)))
  (import "instar:module/lease@2.0.0" "revoke" (func $lease.revoke (param i64 i32)))
  (import "instar:module/timer@2.0.0" "set" (func $timer.set (param i32 i32 i64 i64 i32 i32 i32)))
  (import "instar:module/timer@2.0.0" "cancel" (func $timer.cancel (param i32 i32 i32)))
  (import "instar:module/context@2.0.0" "caller" (func $context.caller (param i32)))
  (import "instar:module/context@2.0.0" "wall-time-ms" (func $context.wall_time (result i64)))
  (import "instar:module/context@2.0.0" "random" (func $context.random (param i32 i32)))
  (import "instar:module/context@2.0.0" "fuel-left" (func $context.fuel_left (result i64)))
  (import "instar:module/log@2.0.0" "write" (func $log.write (param i32 i32 i32)))

  (global $UNDEFINED i64 (i64.const 0x3_0000_0000))
  (global $EXCEPTION i64 (i64.const 0x6_0000_0000))

  ;; The stack grows from 1 MiB towards address 0, so an overflow traps instead of overwriting data.
  ;; The engine throws a RangeError at this limit, which is low enough that calls of JavaScript
  ;; functions reach it before the host's limit on native frames.
  (global $STACK_TOP i32 (i32.const 0x10_0000))
  (global $STACK_LIMIT i32 (i32.const 0x2_0000))

  (global $js (mut i32) (i32.const 0))        ;; The engine's context.
  (global $run (mut i64) (i64.const 0))       ;; The function that `exports.ts` returns.
  (global $arguments (mut i32) (i32.const 0)) ;; 64 bytes for the arguments of an import or export.
  (global $result (mut i32) (i32.const 0))    ;; 64 bytes for its result.

  ;; `link.js` fills this segment: the script's length in 4 bytes, its file name in 10, the script,
  ;; and a zero.
  (data $script "")

  ;; `link.js` makes room at the end of the engine's table, and fills in where that starts.
  (global $FIRST_SLOT i32 (i32.const {FIRST_SLOT}))
  (elem (i32.const {FIRST_SLOT})
    $callHost $takeBytes $takeText $lend $allocate $release $encode $decode $parseJson)

  ;; The engine imports these. Local time is UTC, and the other callbacks are never enabled.
  (func (export "host_get_timezone_offset") (param i32 i32) (result i32) (i32.const 0))
  (func (export "host_interrupt") (result i32) (unreachable))
  (func (export "host_promise_rejection") (param i32 i32 i32) (unreachable))
  (func (export "host_module_normalize") (param i32 i32) (result i32) (unreachable))
  (func (export "host_module_load") (param i32 i32) (result i32) (unreachable))
  (func (export "host_call") (param i32 i32 i32 i32 i32) (result i32) (unreachable))

  (func $cabi_realloc (export "cabi_realloc")
    (param $old i32) (param i32 i32) (param $size i32) (result i32)
    (local $new i32)
    (local.set $new (call $realloc (local.get $old) (local.get $size)))
    (if (i32.eqz (local.get $new)) (then (unreachable)))
    (local.get $new))

  (func $reserve (param $size i32) (result i32)
    (call $cabi_realloc (i32.const 0) (i32.const 0) (i32.const 8) (local.get $size)))

  ;; Returns `value`, unless it stands for an exception. That is logged, and fails the call.
  (func $check (param $value i64) (result i64)
    (local $text i32)
    (if (i64.ne (local.get $value) (global.get $EXCEPTION)) (then (return (local.get $value))))
    (local.set $text (call $to_utf8
      (global.get $js) (global.get $result) (call $get_exception (global.get $js)) (i32.const 0)))
    (if (local.get $text)
      (then (call $log.write (i32.const 3) (local.get $text) (i32.load (global.get $result)))))
    (unreachable))

  ;; Starts the engine and evaluates the script. That yields a function, which takes the array
  ;; `instarEngine` and returns `$run`.
  (func (export "_initialize")
    (local $script i32) (local $length i32) (local $size i32) (local $main i64)
    (call $initialize_libc)
    (if (call $start_engine) (then (unreachable)))
    (global.set $js (call $get_context))
    (global.set $arguments (call $reserve (i32.const 64)))
    (global.set $result (call $reserve (i32.const 64)))
    (call $set_stack_size (global.get $STACK_LIMIT))

    (memory.init $script (global.get $result) (i32.const 0) (i32.const 4))
    (local.set $length (i32.load (global.get $result)))
    (local.set $size (i32.add (local.get $length) (i32.const 11)))
    (local.set $script (call $reserve (local.get $size)))
    (memory.init $script (local.get $script) (i32.const 4) (local.get $size))
    (local.set $main (call $check (call $eval (global.get $js)
      (i32.add (local.get $script) (i32.const 10)) (local.get $length)
      (local.get $script) (i32.const 0))))
    (call $free (local.get $script))

    (i64.store (global.get $arguments) (call $engine_array))
    (global.set $run (call $check (call $call (global.get $js)
      (local.get $main) (global.get $UNDEFINED) (i32.const 1) (global.get $arguments)))))

  ;; Makes `instarEngine`: the nine functions in the table, the memory, and two addresses.
  (func $engine_array (result i64)
    (local $array i64) (local $index i32)
    (local.set $array (call $check (call $new_array (global.get $js))))
    (loop $next
      (call $set (local.get $array) (local.get $index) (call $new_function (global.get $js)
        (i32.add (global.get $FIRST_SLOT) (local.get $index))
        (i32.const 0) (i32.const 2) (i32.const 0) (i32.const 0)))
      (local.set $index (i32.add (local.get $index) (i32.const 1)))
      (br_if $next (i32.lt_u (local.get $index) (i32.const 9))))
    ;; The buffer covers the largest memory that a module can have. The engine takes address 0 for
    ;; a null pointer, so it starts 8 bytes earlier, which wraps around. `engine.ts` skips those.
    (call $set (local.get $array) (i32.const 9) (call $new_buffer (global.get $js) (i32.const -8)
      (i32.const 0x2000_0008) (i32.const 0) (i32.const 0) (i32.const 0) (i32.const 0)))
    (call $set (local.get $array) (i32.const 10) (i64.extend_i32_u (global.get $arguments)))
    (call $set (local.get $array) (i32.const 11) (i64.extend_i32_u (global.get $result)))
    (local.get $array))

  (func $set (param $array i64) (param $index i32) (param $value i64)
    (if (i32.lt_s (call $set_item (global.get $js)
          (local.get $array) (local.get $index) (call $check (local.get $value))) (i32.const 0))
      (then (drop (call $check (global.get $EXCEPTION))))))

  ;; Exports. Each stores its arguments for `exports.ts`: up to three lists at offsets 0, 8 and 16,
  ;; and the moment at 24.

  (func $list (param $offset i32) (param $address i32) (param $length i32)
    (local.set $offset (i32.add (global.get $arguments) (local.get $offset)))
    (i32.store (local.get $offset) (local.get $address))
    (i32.store offset=4 (local.get $offset) (local.get $length)))

  (func $moment (param i64 i64 i64)
    (i64.store offset=24 (global.get $arguments) (local.get 0))
    (i64.store offset=32 (global.get $arguments) (local.get 1))
    (i64.store offset=40 (global.get $arguments) (local.get 2)))

  (func $export (param $number i64) (result i32)
    (i64.store offset=48 (global.get $arguments) (local.get $number))
    (drop (call $check (call $call (global.get $js) (global.get $run) (global.get $UNDEFINED)
      (i32.const 1) (i32.add (global.get $arguments) (i32.const 48)))))
    (global.get $result))

  (func (export "describe") (result i32)
    (call $export (i64.const 0)))

  (func (export "init") (param i32 i32) (result i32)
    (call $list (i32.const 0) (local.get 0) (local.get 1))
    (drop (call $export (i64.const 1)))
    ;; A collection of cycles writes to every object. It runs now, and then only in a call that
    ;; holds 16 MiB more. Other garbage is freed at once, by reference counting.
    (call $run_gc)
    (call $set_gc_threshold (i32.add (i32.shl (memory.size) (i32.const 16)) (i32.const 0x100_0000)))
    ;; Leaves 2 MiB of free heap, so that few calls have to grow the memory.
    (call $free (call $malloc (i32.const 0x20_0000)))
    (global.get $result))

  (func (export "call") (param i32 i32 i32 i32 i64 i64 i64) (result i32)
    (call $list (i32.const 0) (local.get 0) (local.get 1))
    (call $list (i32.const 8) (local.get 2) (local.get 3))
    (call $moment (local.get 4) (local.get 5) (local.get 6))
    (call $export (i64.const 2)))

  (func (export "query") (param i32 i32 i32 i32 i32 i32 i64 i64 i64) (result i32)
    (call $list (i32.const 0) (local.get 0) (local.get 1))
    (call $list (i32.const 8) (local.get 2) (local.get 3))
    (call $list (i32.const 16) (local.get 4) (local.get 5))
    (call $moment (local.get 6) (local.get 7) (local.get 8))
    (call $export (i64.const 3)))

  (func (export "admit") (param i32 i32 i64 i64 i64) (result i32)
    (call $list (i32.const 0) (local.get 0) (local.get 1))
    (call $moment (local.get 2) (local.get 3) (local.get 4))
    (call $export (i64.const 4)))

  (func (export "react") (param i32 i32 i64 i64 i64)
    (call $list (i32.const 0) (local.get 0) (local.get 1))
    (call $moment (local.get 2) (local.get 3) (local.get 4))
    (drop (call $export (i64.const 5))))

  (func (export "on-timer") (param i32 i32 i32 i32 i64 i64 i64) (result i32)
    (call $list (i32.const 0) (local.get 0) (local.get 1))
    (call $list (i32.const 8) (local.get 2) (local.get 3))
    (call $moment (local.get 4) (local.get 5) (local.get 6))
    (call $export (i64.const 6)))

  ;; Functions for JavaScript. Each takes the context, `this`, and the number and address of its
  ;; arguments. The lower half of an integer value is the integer.

  (func $callHost (param $js i32) (param i64) (param $count i32) (param $values i32) (result i64)
    (local $import i32) (local $slot i32) (local $value i64) (local $address i32)
    (local.set $import (i32.load (local.get $values)))
    (local.set $slot (global.get $arguments))
    ;; A Uint8Array takes two slots of 8 bytes, and a number, boolean or bigint takes one.
    (loop $next
      (if (local.tee $count (i32.sub (local.get $count) (i32.const 1))) (then
        (local.set $values (i32.add (local.get $values) (i32.const 8)))
        (local.set $value (i64.load (local.get $values)))
        (if (i64.eq (i64.shr_s (local.get $value) (i64.const 32)) (i64.const -1))
          (then
            (local.set $address (call $get_bytes
              (local.get $js) (i32.add (local.get $slot) (i32.const 8)) (local.get $value)))
            (if (i32.eqz (local.get $address)) (then (return (global.get $EXCEPTION))))
            (i32.store (local.get $slot) (local.get $address))
            (local.set $slot (i32.add (local.get $slot) (i32.const 16))))
          (else
            (if (call $to_i64 (local.get $js) (local.get $slot) (local.get $value))
              (then (return (global.get $EXCEPTION))))
            (local.set $slot (i32.add (local.get $slot) (i32.const 8)))))
        (br $next))))
    (call $import (local.get $import)
      (i32.load (global.get $arguments))
      (i32.load offset=8 (global.get $arguments))
      (i32.load offset=16 (global.get $arguments))
      (i32.load offset=24 (global.get $arguments))
      (i32.load offset=32 (global.get $arguments))
      (i32.load offset=40 (global.get $arguments))
      (global.get $result))
    (global.get $UNDEFINED))

  ;; Calls an import by its number in `imports.ts`. `$a` to `$f` are the lower halves of the slots.
  (func $import (param $n i32) (param $a i32) (param $b i32) (param $c i32) (param $d i32)
    (param $e i32) (param $f i32) (param $result i32)
    (if (i32.eq (local.get $n) (i32.const 0)) (then
      (call $kv.get (local.get $a) (local.get $b) (local.get $result))))
    (if (i32.eq (local.get $n) (i32.const 1)) (then
      (call $kv.range (local.get $a) (local.get $b) (local.get $c) (local.get $d)
        (local.get $e) (local.get $f) (local.get $result))))
    (if (i32.eq (local.get $n) (i32.const 2)) (then
      (call $kv.put (local.get $a) (local.get $b) (local.get $c) (local.get $d)
        (i64.load offset=32 (global.get $arguments)) (local.get $result))))
    (if (i32.eq (local.get $n) (i32.const 3)) (then
      (call $kv.delete (local.get $a) (local.get $b) (local.get $result))))
    (if (i32.eq (local.get $n) (i32.const 4)) (then
      (call $kv.delete_range (local.get $a) (local.get $b) (local.get $c) (local.get $d)
        (local.get $e) (local.get $result))))
    (if (i32.eq (local.get $n) (i32.const 5)) (then
      (call $store.get (local.get $a) (local.get $b) (local.get $result))))
    (if (i32.eq (local.get $n) (i32.const 6)) (then
      (call $store.scan (local.get $a) (local.get $b) (local.get $c) (local.get $d)
        (local.get $e) (local.get $result))))
    (if (i32.eq (local.get $n) (i32.const 7)) (then
      (call $store.put (local.get $a) (local.get $b) (local.get $c) (local.get $d)
        (local.get $result))))
    (if (i32.eq (local.get $n) (i32.const 8)) (then
      (call $store.delete (local.get $a) (local.get $b) (local.get $result))))
    (if (i32.eq (local.get $n) (i32.const 9)) (then
      (call $store.delete_range (local.get $a) (local.get $b) (local.get $c) (local.get $d)
        (local.get $e) (local.get $result))))
    (if (i32.eq (local.get $n) (i32.const 10)) (then
      (call $lease.grant (local.get $a) (local.get $result))))
    (if (i32.eq (local.get $n) (i32.const 11)) (then
      (call $lease.revoke (i64.load (global.get $arguments)) (local.get $result))))
    (if (i32.eq (local.get $n) (i32.const 12)) (then
      (call $timer.set (local.get $a) (local.get $b) (i64.load offset=16 (global.get $arguments))
        (i64.load offset=24 (global.get $arguments)) (local.get $e) (local.get $f)
        (local.get $result))))
    (if (i32.eq (local.get $n) (i32.const 13)) (then
      (call $timer.cancel (local.get $a) (local.get $b) (local.get $result))))
    (if (i32.eq (local.get $n) (i32.const 14)) (then
      (call $context.caller (local.get $result))))
    (if (i32.eq (local.get $n) (i32.const 15)) (then
      (i64.store (local.get $result) (call $context.wall_time))))
    (if (i32.eq (local.get $n) (i32.const 16)) (then
      (call $context.random (local.get $a) (local.get $result))))
    (if (i32.eq (local.get $n) (i32.const 17)) (then
      (i64.store (local.get $result) (call $context.fuel_left))))
    (if (i32.eq (local.get $n) (i32.const 18)) (then
      (call $log.write (local.get $a) (local.get $b) (local.get $c)))))

  (func $takeBytes (param $js i32) (param i64 i32) (param $values i32) (result i64)
    (local $list i32)
    (local.set $list (i32.load (local.get $values)))
    (call $new_bytes (local.get $js)
      (i32.load (local.get $list)) (i32.load offset=4 (local.get $list)))
    (call $free_list (local.get $list)))

  (func $takeText (param $js i32) (param i64 i32) (param $values i32) (result i64)
    (local $list i32)
    (local.set $list (i32.load (local.get $values)))
    (call $new_string (local.get $js)
      (i32.load (local.get $list)) (i32.load offset=4 (local.get $list)))
    (call $free_list (local.get $list)))

  ;; The host does not allocate an empty list.
  (func $free_list (param $list i32)
    (if (i32.load offset=4 (local.get $list)) (then (call $free (i32.load (local.get $list))))))

  (func $lend (param $js i32) (param i64 i32) (param $values i32) (result i64)
    (local $list i32) (local $address i32)
    (local.set $list (i32.load (local.get $values)))
    (local.set $address (call $get_bytes (local.get $js) (i32.add (local.get $list) (i32.const 4))
      (call $retain (local.get $js) (i64.load offset=8 (local.get $values)))))
    (i32.store (local.get $list) (local.get $address))
    (select (global.get $UNDEFINED) (global.get $EXCEPTION) (local.get $address)))

  (func $allocate (param i32 i64 i32) (param $values i32) (result i64)
    (i64.extend_i32_u (call $reserve (i32.load (local.get $values)))))

  (func $release (param i32 i64 i32) (param $values i32) (result i64)
    (call $free_list (i32.load (local.get $values)))
    (global.get $UNDEFINED))

  ;; The remaining functions use the last argument slot, which no import or export needs.
  (func $encode (param $js i32) (param i64 i32) (param $values i32) (result i64)
    (local $text i32)
    (local.set $text (call $to_utf8 (local.get $js) (i32.add (global.get $arguments) (i32.const 56))
      (i64.load (local.get $values)) (i32.const 0)))
    (if (i32.eqz (local.get $text)) (then (return (global.get $EXCEPTION))))
    (call $new_bytes (local.get $js) (local.get $text) (i32.load offset=56 (global.get $arguments)))
    (call $free_utf8 (local.get $js) (local.get $text)))

  (func $decode (param $js i32) (param i64 i32) (param $values i32) (result i64)
    (local $address i32)
    (local.set $address (call $get_bytes (local.get $js)
      (i32.add (global.get $arguments) (i32.const 56)) (i64.load (local.get $values))))
    (if (i32.eqz (local.get $address)) (then (return (global.get $EXCEPTION))))
    (call $new_string (local.get $js)
      (local.get $address) (i32.load offset=56 (global.get $arguments))))

  ;; The parser's frames take so little of the stack that a deeply nested document would reach the
  ;; host's limit first, and any client could make the module fail. So it gets only 16 KiB.
  (func $parseJson (param $js i32) (param i64 i32) (param $values i32) (result i64)
    (local $text i32)
    (local.set $text (call $to_utf8 (local.get $js) (i32.add (global.get $arguments) (i32.const 56))
      (i64.load (local.get $values)) (i32.const 0)))
    (if (i32.eqz (local.get $text)) (then (return (global.get $EXCEPTION))))
    (call $set_stack_size
      (i32.add (i32.sub (global.get $STACK_TOP) (global.get $stack_pointer)) (i32.const 0x4000)))
    ;; The file name is the empty string at the end of the text.
    (call $parse (local.get $js) (local.get $text) (i32.load offset=56 (global.get $arguments))
      (i32.add (local.get $text) (i32.load offset=56 (global.get $arguments))))
    (call $set_stack_size (global.get $STACK_LIMIT))
    (call $free_utf8 (local.get $js) (local.get $text))))
