;; The cases that run inside `machine.wat`, `module-1.wat` and `module-2.wat`. Each begins with a line
;; `;;; NAME`, and defines `$case`. A case that declares no memory gets one page. The first kilobyte of
;; the memory belongs to the guest around it.
;;
;; The cases of segments have a start function, so that starting needs more fuel than the call and
;; decides the smallest budget.

;;; empty
(func $case (result i64) (i64.const 0))

;;; blocks
(func $case (result i64) (block (block nop (br 1)) (drop (i32.const 1))) (i64.const 0))

;;; code-after-return
(func $case (result i64) (return (i64.const 7)) (i64.add (i64.const 1) (i64.const 2)))

;;; if-then
(func $case (result i64)
  (if (result i64) (i32.const 1) (then (i64.const 1)) (else (i64.add (i64.const 1) (i64.const 1)))))

;;; if-else
(func $case (result i64)
  (if (result i64) (i32.const 0) (then (i64.const 1)) (else (i64.add (i64.const 1) (i64.const 1)))))

;;; if-without-else
(func $case (result i64)
  (if (i32.const 0) (then (drop (i32.add (i32.const 1) (i32.const 2)))))
  (i64.const 0))

;;; br-if-taken
(func $case (result i64)
  (block (br_if 0 (i32.const 1)) (drop (i32.add (i32.const 1) (i32.const 2))))
  (i64.const 0))

;;; br-if-not-taken
(func $case (result i64)
  (block (br_if 0 (i32.const 0)) (drop (i32.add (i32.const 1) (i32.const 2))))
  (i64.const 0))

;;; br-table-first
(func $case (result i64)
  (block (block (br_table 0 1 (i32.const 0))) (drop (i32.add (i32.const 1) (i32.const 2))))
  (i64.const 0))

;;; br-table-default
(func $case (result i64)
  (block (block (br_table 0 1 (i32.const 9))) (drop (i32.add (i32.const 1) (i32.const 2))))
  (i64.const 0))

;;; select
(func $case (result i64)
  (drop (select (i32.const 1) (i32.const 2) (i32.const 0)))
  (select (result i64) (i64.const 1) (i64.const 2) (i32.const 1)))

;;; globals
(global $g (mut i64) (i64.const 4))
(func $case (result i64) (global.set $g (i64.add (global.get $g) (i64.const 1))) (global.get $g))

;;; loop-once
(func $case (result i64)
  (local $i i32)
  (loop (br_if 0 (i32.lt_u (local.tee $i (i32.add (local.get $i) (i32.const 1))) (i32.const 1))))
  (i64.const 0))

;;; loop-1000
(func $case (result i64)
  (local $i i32)
  (loop (br_if 0 (i32.lt_u (local.tee $i (i32.add (local.get $i) (i32.const 1))) (i32.const 1000))))
  (i64.const 0))

;;; work-after-the-last-loop
(func $case (result i64)
  (local $i i32)
  (loop (br_if 0 (i32.lt_u (local.tee $i (i32.add (local.get $i) (i32.const 1))) (i32.const 10))))
  (drop (i32.add (i32.const 1) (i32.const 2)))
  (drop (i32.add (i32.const 1) (i32.const 2)))
  (drop (i32.add (i32.const 1) (i32.const 2)))
  (i64.const 0))

;;; call
(func $one (result i64) (i64.const 1))
(func $case (result i64) (i64.add (call $one) (call $one)))

;;; call-multi-value
(func $two (result i64 i64) (i64.const 1) (i64.const 2))
(func $case (result i64) (i64.add (call $two)))

;;; call-indirect
(table 4 funcref)
(elem (i32.const 0) $one $other)
(func $one (result i64) (i64.const 1))
(func $other)
(func $case (result i64)
  (drop (i32.add (i32.const 1) (i32.const 2)))
  (call_indirect (result i64) (i32.const 0)))

;;; call-indirect-wrong-type
(table 4 funcref)
(elem (i32.const 0) $one $other)
(func $one (result i64) (i64.const 1))
(func $other)
(func $case (result i64)
  (drop (i32.add (i32.const 1) (i32.const 2)))
  (call_indirect (result i64) (i32.const 1)))

;;; call-indirect-null
(table 4 funcref)
(elem (i32.const 0) $one $other)
(func $one (result i64) (i64.const 1))
(func $other)
(func $case (result i64)
  (drop (i32.add (i32.const 1) (i32.const 2)))
  (call_indirect (result i64) (i32.const 2)))

;;; call-indirect-out-of-bounds
(table 4 funcref)
(elem (i32.const 0) $one $other)
(func $one (result i64) (i64.const 1))
(func $other)
(func $case (result i64)
  (drop (i32.add (i32.const 1) (i32.const 2)))
  (call_indirect (result i64) (i32.const 4)))

;;; return-call
(func $one (result i64) (i64.const 1))
(func $case (result i64) (return_call $one))

;;; return-call-indirect
(table 4 funcref)
(elem (i32.const 0) $one $other)
(func $one (result i64) (i64.const 1))
(func $other)
(func $case (result i64) (return_call_indirect (result i64) (i32.const 0)))

;;; recursion-1000
(func $down (param i32) (if (local.get 0) (then (call $down (i32.sub (local.get 0) (i32.const 1))))))
(func $case (result i64) (call $down (i32.const 1000)) (i64.const 0))

;;; stack-overflow
(func $down (call $down))
(func $case (result i64) (call $down) (i64.const 0))

;;; stack-overflow-wide
(func $down (param i64) (local v128 v128 v128 v128 f64 f64)
  (call $down (i64.add (local.get 0) (i64.const 1))))
(func $case (result i64) (call $down (i64.const 1)) (i64.const 0))

;;; endless-loop
(func $case (result i64) (loop (br 0)) (i64.const 0))

;;; endless-calls
(func $nothing)
(func $case (result i64) (loop (call $nothing) (br 0)) (i64.const 0))

;;; endless-tail-calls
(func $again (return_call $again))
(func $case (result i64) (call $again) (i64.const 0))

;;; endless-fill
(func $case (result i64)
  (loop (memory.fill (i32.const 1024) (i32.const 1) (i32.const 60000)) (br 0))
  (i64.const 0))

;;; unreachable
(func $case (result i64) (drop (i32.add (i32.const 1) (i32.const 2))) unreachable)

;;; unreachable-after-a-loop
(func $case (result i64)
  (local $i i32)
  (loop (br_if 0 (i32.lt_u (local.tee $i (i32.add (local.get $i) (i32.const 1))) (i32.const 100))))
  (drop (i32.add (i32.const 1) (i32.const 2)))
  unreachable)

;;; divide-by-zero
(func $case (result i64)
  (drop (i32.add (i32.const 1) (i32.const 2)))
  (i64.div_u (i64.const 1) (i64.const 0)))

;;; divide-by-zero-after-a-call
(func $nothing)
(func $case (result i64)
  (local $i i32)
  (loop (br_if 0 (i32.lt_u (local.tee $i (i32.add (local.get $i) (i32.const 1))) (i32.const 100))))
  (call $nothing)
  (drop (i32.add (i32.const 1) (i32.const 2)))
  (i64.rem_s (i64.const 1) (i64.const 0)))

;;; divide-overflow
(func $case (result i64) (i64.div_s (i64.const 0x8000000000000000) (i64.const -1)))

;;; truncate-nan
(func $case (result i64) (i64.trunc_f64_s (f64.const nan)))

;;; truncate-overflow
(func $case (result i64) (i64.trunc_f64_s (f64.const 1e30)))

;;; nan-f32
(func $case (result i64)
  (i64.extend_i32_u (i32.reinterpret_f32 (f32.add (f32.const -nan:0x1234) (f32.const 1)))))

;;; nan-f64
(func $case (result i64) (i64.reinterpret_f64 (f64.div (f64.const 0) (f64.const 0))))

;;; nan-vector
(func $case (result i64) (i64x2.extract_lane 0 (f64x2.sqrt (v128.const f64x2 -1 -1))))

;;; nan-negated
(func $case (result i64) (i64.reinterpret_f64 (f64.neg (f64.const nan:0x1234))))

;;; load-beyond-the-size
(func $case (result i64) (drop (i32.add (i32.const 1) (i32.const 2))) (i64.load (i32.const 65536)))

;;; store-beyond-the-size
(func $case (result i64)
  (drop (i32.add (i32.const 1) (i32.const 2)))
  (i32.store (i32.const 65536) (i32.const 1))
  (i64.const 0))

;;; load-beyond-the-limit
(func $case (result i64)
  (drop (i32.add (i32.const 1) (i32.const 2)))
  (i64.load (i32.const 2147418112)))

;;; store-beyond-the-limit
(func $case (result i64)
  (drop (i32.add (i32.const 1) (i32.const 2)))
  (i32.store (i32.const 2147418112) (i32.const 1))
  (i64.const 0))

;;; store-across-blocks
(func $case (result i64) (i64.store (i32.const 8190) (i64.const -1)) (i64.const 0))

;;; store-to-15-blocks
(func $case (result i64)
  (local $i i32)
  (loop (i32.store offset=4096 (i32.shl (local.get $i) (i32.const 12)) (i32.const 1))
    (br_if 0 (i32.lt_u (local.tee $i (i32.add (local.get $i) (i32.const 1))) (i32.const 15))))
  (i64.const 0))

;;; memory-fill-0
(func $case (result i64)
  (memory.fill (i32.const 1024) (i32.const 7) (i32.const 0))
  (i64.load (i32.const 1024)))

;;; memory-copy-0
(func $case (result i64)
  (memory.copy (i32.const 2048) (i32.const 100) (i32.const 0))
  (i64.load (i32.const 2048)))

;;; memory-fill-1
(func $case (result i64)
  (memory.fill (i32.const 1024) (i32.const 7) (i32.const 1))
  (i64.load (i32.const 1024)))

;;; memory-copy-1
(func $case (result i64)
  (memory.copy (i32.const 2048) (i32.const 100) (i32.const 1))
  (i64.load (i32.const 2048)))

;;; memory-fill-64
(func $case (result i64)
  (memory.fill (i32.const 1024) (i32.const 7) (i32.const 64))
  (i64.load (i32.const 1024)))

;;; memory-copy-64
(func $case (result i64)
  (memory.copy (i32.const 2048) (i32.const 100) (i32.const 64))
  (i64.load (i32.const 2048)))

;;; memory-fill-65
(func $case (result i64)
  (memory.fill (i32.const 1024) (i32.const 7) (i32.const 65))
  (i64.load (i32.const 1024)))

;;; memory-copy-65
(func $case (result i64)
  (memory.copy (i32.const 2048) (i32.const 100) (i32.const 65))
  (i64.load (i32.const 2048)))

;;; memory-fill-4096
(func $case (result i64)
  (memory.fill (i32.const 1024) (i32.const 7) (i32.const 4096))
  (i64.load (i32.const 1024)))

;;; memory-copy-4096
(func $case (result i64)
  (memory.copy (i32.const 2048) (i32.const 100) (i32.const 4096))
  (i64.load (i32.const 2048)))

;;; memory-fill-60000
(func $case (result i64)
  (memory.fill (i32.const 1024) (i32.const 7) (i32.const 60000))
  (i64.load (i32.const 1024)))

;;; memory-copy-60000
(func $case (result i64)
  (memory.copy (i32.const 2048) (i32.const 100) (i32.const 60000))
  (i64.load (i32.const 2048)))

;;; memory-fill-variable
(global $length (mut i32) (i32.const 4096))
(func $case (result i64)
  (memory.fill (i32.const 1024) (i32.const 7) (global.get $length))
  (i64.const 0))

;;; memory-copy-variable
(global $length (mut i32) (i32.const 4096))
(func $case (result i64)
  (memory.copy (i32.const 2048) (i32.const 100) (global.get $length))
  (i64.const 0))

;;; memory-fill-beyond-the-size
(func $case (result i64)
  (drop (i32.add (i32.const 1) (i32.const 2)))
  (memory.fill (i32.const 60000) (i32.const 7) (i32.const 10000))
  (i64.const 0))

;;; memory-copy-beyond-the-size
(func $case (result i64)
  (drop (i32.add (i32.const 1) (i32.const 2)))
  (memory.copy (i32.const 60000) (i32.const 100) (i32.const 10000))
  (i64.const 0))

;;; memory-fill-beyond-the-limit
(func $case (result i64)
  (drop (i32.add (i32.const 1) (i32.const 2)))
  (memory.fill (i32.const 2147418112) (i32.const 7) (i32.const 10))
  (i64.const 0))

;;; memory-copy-beyond-the-limit
(func $case (result i64)
  (drop (i32.add (i32.const 1) (i32.const 2)))
  (memory.copy (i32.const 2147418112) (i32.const 100) (i32.const 10))
  (i64.const 0))

;;; memory-fill-beyond-the-fuel
(func $case (result i64)
  (drop (i32.add (i32.const 1) (i32.const 2)))
  (memory.fill (i32.const 1024) (i32.const 7) (i32.const -1))
  (i64.const 0))

;;; memory-copy-beyond-the-fuel
(func $case (result i64)
  (drop (i32.add (i32.const 1) (i32.const 2)))
  (memory.copy (i32.const 1024) (i32.const 100) (i32.const -1))
  (i64.const 0))

;;; memory-fill-nothing-beyond-the-size
(func $case (result i64)
  (drop (i32.add (i32.const 1) (i32.const 2)))
  (memory.fill (i32.const 70000) (i32.const 7) (i32.const 0))
  (i64.const 0))

;;; memory-copy-nothing-beyond-the-size
(func $case (result i64)
  (drop (i32.add (i32.const 1) (i32.const 2)))
  (memory.copy (i32.const 70000) (i32.const 100) (i32.const 0))
  (i64.const 0))

;;; memory-copy-from-beyond-the-size
(func $case (result i64)
  (drop (i32.add (i32.const 1) (i32.const 2)))
  (memory.copy (i32.const 1024) (i32.const 60000) (i32.const 10000))
  (i64.const 0))

;;; memory-init-0
(data $bytes "0123456789012345678901234567890123456789012345678901234567890123456789")
(func $case (result i64)
  (memory.init $bytes (i32.const 1024) (i32.const 0) (i32.const 0))
  (i64.load (i32.const 1024)))

;;; memory-init-1
(data $bytes "0123456789012345678901234567890123456789012345678901234567890123456789")
(func $case (result i64)
  (memory.init $bytes (i32.const 1024) (i32.const 0) (i32.const 1))
  (i64.load (i32.const 1024)))

;;; memory-init-70
(data $bytes "0123456789012345678901234567890123456789012345678901234567890123456789")
(func $case (result i64)
  (memory.init $bytes (i32.const 1024) (i32.const 0) (i32.const 70))
  (i64.load (i32.const 1024)))

;;; memory-init-beyond-the-segment
(data $bytes "0123456789012345678901234567890123456789012345678901234567890123456789")
(func $case (result i64)
  (memory.init $bytes (i32.const 1024) (i32.const 0) (i32.const 71))
  (i64.const 0))

;;; memory-init-beyond-the-size
(data $bytes "0123456789012345678901234567890123456789012345678901234567890123456789")
(func $case (result i64)
  (memory.init $bytes (i32.const 65530) (i32.const 0) (i32.const 70))
  (i64.const 0))

;;; data-drop
(data $bytes "0123456789012345678901234567890123456789012345678901234567890123456789")
(func $case (result i64) (data.drop $bytes) (i64.const 0))

;;; memory-init-after-drop
(data $bytes "0123456789012345678901234567890123456789012345678901234567890123456789")
(func $case (result i64)
  (data.drop $bytes)
  (memory.init $bytes (i32.const 1024) (i32.const 0) (i32.const 1))
  (i64.const 0))

;;; memory-size
(func $case (result i64) (i64.extend_i32_s (memory.size)))

;;; memory-grow-0
(func $case (result i64) (i64.extend_i32_s (memory.grow (i32.const 0))))

;;; memory-grow-1
(func $case (result i64) (i64.extend_i32_s (memory.grow (i32.const 1))))

;;; memory-grow-100
(func $case (result i64) (i64.extend_i32_s (memory.grow (i32.const 100))))

;;; memory-grow-variable
(global $pages (mut i32) (i32.const 3))
(func $case (result i64) (i64.extend_i32_s (memory.grow (global.get $pages))))

;;; memory-grow-and-store
(func $case (result i64)
  (drop (memory.grow (i32.const 1)))
  (i32.store (i32.const 70000) (i32.const 1))
  (i64.extend_i32_s (memory.size)))

;;; memory-grow-beyond-its-maximum
(memory 1 2)
(func $case (result i64) (i64.extend_i32_s (memory.grow (i32.const 2))))

;;; memory-grow-beyond-the-limit
(func $case (result i64)
  (drop (i32.add (i32.const 1) (i32.const 2)))
  (i64.extend_i32_s (memory.grow (i32.const 1000))))

;;; memory-grow-beyond-4-gib
(func $case (result i64)
  (drop (i32.add (i32.const 1) (i32.const 2)))
  (i64.extend_i32_s (memory.grow (i32.const 65536))))

;;; memory-grow-beyond-the-fuel
(func $case (result i64)
  (drop (i32.add (i32.const 1) (i32.const 2)))
  (i64.extend_i32_s (memory.grow (i32.const -1))))

;;; memory-grow-until-it-fails
(func $case (result i64)
  (loop (br_if 0 (i32.ne (memory.grow (i32.const 1)) (i32.const -1))))
  (i64.extend_i32_s (memory.size)))

;;; table-size
(table 100 200 funcref)
(elem $functions func $f $f $f $f $f $f $f $f $f $f)
(func $f)
(func $case (result i64) (i64.extend_i32_s (table.size)))

;;; table-get
(table 100 200 funcref)
(elem $functions func $f $f $f $f $f $f $f $f $f $f)
(func $f)
(func $case (result i64) (i64.extend_i32_s (ref.is_null (table.get (i32.const 1)))))

;;; table-get-out-of-bounds
(table 100 200 funcref)
(elem $functions func $f $f $f $f $f $f $f $f $f $f)
(func $f)
(func $case (result i64) (i64.extend_i32_s (ref.is_null (table.get (i32.const 100)))))

;;; ref-func
(table 100 200 funcref)
(elem $functions func $f $f $f $f $f $f $f $f $f $f)
(func $f)
(func $case (result i64) (drop (ref.null func)) (i64.extend_i32_s (ref.is_null (ref.func $f))))

;;; table-set
(table 100 200 funcref)
(elem $functions func $f $f $f $f $f $f $f $f $f $f)
(func $f)
(func $case (result i64) (table.set (i32.const 1) (ref.func $f)) (i64.const 0))

;;; table-fill-0
(table 100 200 funcref)
(elem $functions func $f $f $f $f $f $f $f $f $f $f)
(func $f)
(func $case (result i64) (table.fill (i32.const 0) (ref.func $f) (i32.const 0)) (i64.const 0))

;;; table-copy-0
(table 100 200 funcref)
(elem $functions func $f $f $f $f $f $f $f $f $f $f)
(func $f)
(func $case (result i64) (table.copy (i32.const 1) (i32.const 0) (i32.const 0)) (i64.const 0))

;;; table-init-0
(table 100 200 funcref)
(elem $functions func $f $f $f $f $f $f $f $f $f $f)
(func $f)
(func $case (result i64)
  (table.init $functions (i32.const 0) (i32.const 0) (i32.const 0))
  (i64.const 0))

;;; table-fill-10
(table 100 200 funcref)
(elem $functions func $f $f $f $f $f $f $f $f $f $f)
(func $f)
(func $case (result i64) (table.fill (i32.const 0) (ref.func $f) (i32.const 10)) (i64.const 0))

;;; table-copy-10
(table 100 200 funcref)
(elem $functions func $f $f $f $f $f $f $f $f $f $f)
(func $f)
(func $case (result i64) (table.copy (i32.const 1) (i32.const 0) (i32.const 10)) (i64.const 0))

;;; table-init-10
(table 100 200 funcref)
(elem $functions func $f $f $f $f $f $f $f $f $f $f)
(func $f)
(func $case (result i64)
  (table.init $functions (i32.const 0) (i32.const 0) (i32.const 10))
  (i64.const 0))

;;; table-fill-out-of-bounds
(table 100 200 funcref)
(elem $functions func $f $f $f $f $f $f $f $f $f $f)
(func $f)
(func $case (result i64) (table.fill (i32.const 0) (ref.func $f) (i32.const 101)) (i64.const 0))

;;; table-copy-out-of-bounds
(table 100 200 funcref)
(elem $functions func $f $f $f $f $f $f $f $f $f $f)
(func $f)
(func $case (result i64) (table.copy (i32.const 1) (i32.const 0) (i32.const 101)) (i64.const 0))

;;; table-init-out-of-bounds
(table 100 200 funcref)
(elem $functions func $f $f $f $f $f $f $f $f $f $f)
(func $f)
(func $case (result i64)
  (table.init $functions (i32.const 0) (i32.const 0) (i32.const 101))
  (i64.const 0))

;;; table-grow-0
(table 100 200 funcref)
(elem $functions func $f $f $f $f $f $f $f $f $f $f)
(func $f)
(func $case (result i64) (i64.extend_i32_s (table.grow (ref.null func) (i32.const 0))))

;;; table-grow-10
(table 100 200 funcref)
(elem $functions func $f $f $f $f $f $f $f $f $f $f)
(func $f)
(func $case (result i64) (i64.extend_i32_s (table.grow (ref.null func) (i32.const 10))))

;;; table-grow-beyond-its-maximum
(table 100 200 funcref)
(elem $functions func $f $f $f $f $f $f $f $f $f $f)
(func $f)
(func $case (result i64) (i64.extend_i32_s (table.grow (ref.null func) (i32.const 101))))

;;; elem-drop
(table 100 200 funcref)
(elem $functions func $f $f $f $f $f $f $f $f $f $f)
(func $f)
(func $case (result i64) (elem.drop $functions) (i64.const 0))

;;; start-nothing-else
(start $start) (func $start (memory.fill (i32.const 30000) (i32.const 0) (i32.const 1000)))
(func $case (result i64) (i64.const 0))

;;; start-data
(data (i32.const 1024) "0123456789012345678901234567890123456789012345678901234567890123456789")
(start $start) (func $start (memory.fill (i32.const 30000) (i32.const 0) (i32.const 1000)))
(func $case (result i64) (i64.load (i32.const 1024)))

;;; start-data-sparse
(memory 100)
(data (i32.const 1024) "first")
(data (i32.const 6000000) "last")
(start $start) (func $start (memory.fill (i32.const 30000) (i32.const 0) (i32.const 1000)))
(func $case (result i64) (i64.load (i32.const 6000000)))

;;; start-data-computed-offset
(data (i32.add (i32.const 1000) (i32.const 24)) "0123456789")
(start $start) (func $start (memory.fill (i32.const 30000) (i32.const 0) (i32.const 1000)))
(func $case (result i64) (i64.load (i32.const 1024)))

;;; start-data-passive
(data $bytes "0123456789012345678901234567890123456789012345678901234567890123456789")
(start $start) (func $start (memory.fill (i32.const 30000) (i32.const 0) (i32.const 1000)))
(func $case (result i64) (i64.const 0))

;;; start-data-out-of-bounds
(data (i32.const 65530) "0123456789")
(func $case (result i64) (i64.const 0))

;;; start-elements
(table 20 funcref)
(elem (i32.const 0) $f $f $f $f $f $f $f $f $f $f $f $f $f $f $f $f $f $f $f $f)
(func $f)
(start $start) (func $start (memory.fill (i32.const 30000) (i32.const 0) (i32.const 1000)))
(func $case (result i64) (i64.const 0))

;;; start-elements-computed-offset
(table 20 funcref)
(elem (offset (i32.add (i32.const 1) (i32.const 2))) $f $f $f $f $f $f $f $f $f $f)
(func $f)
(start $start) (func $start (memory.fill (i32.const 30000) (i32.const 0) (i32.const 1000)))
(func $case (result i64) (i64.const 0))

;;; start-elements-expressions
(table 20 funcref)
(elem (i32.const 0) funcref (ref.func $f) (ref.null func) (ref.func $f))
(func $f)
(start $start) (func $start (memory.fill (i32.const 30000) (i32.const 0) (i32.const 1000)))
(func $case (result i64) (i64.const 0))

;;; start-elements-passive
(table 100 200 funcref)
(elem $functions func $f $f $f $f $f $f $f $f $f $f)
(func $f)
(start $start) (func $start (memory.fill (i32.const 30000) (i32.const 0) (i32.const 1000)))
(func $case (result i64) (i64.const 0))

;;; start-elements-out-of-bounds
(table 2 funcref)
(elem (i32.const 1) $f $f)
(func $f)
(func $case (result i64) (i64.const 0))

;;; start-large-table
(table 10000 funcref)
(start $start) (func $start (memory.fill (i32.const 30000) (i32.const 0) (i32.const 1000)))
(func $case (result i64) (i64.const 0))

;;; start-computed-global
(global $g i64 (i64.mul (i64.const 6) (i64.add (i64.const 3) (i64.const 4))))
(start $start) (func $start (memory.fill (i32.const 30000) (i32.const 0) (i32.const 1000)))
(func $case (result i64) (global.get $g))

;;; start-memory-beyond-the-limit
(memory 1000)
(func $case (result i64) (i64.const 0))

;;; start-function
(start $start)
(func $start (local $i i32)
  (loop (br_if 0 (i32.lt_u (local.tee $i (i32.add (local.get $i) (i32.const 1))) (i32.const 1000)))))
(func $case (result i64) (i64.const 0))

;;; start-function-fills-memory
(start $start)
(func $start (memory.fill (i32.const 1024) (i32.const 7) (i32.const 60000)) (call $nothing))
(func $nothing)
(func $case (result i64) (i64.load (i32.const 1024)))

;;; start-function-grows-memory
(start $start)
(func $start (drop (memory.grow (i32.const 2))))
(func $case (result i64) (i64.extend_i32_s (memory.size)))

;;; start-function-traps
(start $start)
(func $start unreachable)
(func $case (result i64) (i64.const 0))

;;; start-function-never-ends
(start $start)
(func $start (loop (memory.fill (i32.const 1024) (i32.const 7) (i32.const 60000)) (br 0)))
(func $case (result i64) (i64.const 0))

;;; start-initialize
(func (export "_initialize") (local $i i32)
  (loop (br_if 0 (i32.lt_u (local.tee $i (i32.add (local.get $i) (i32.const 1))) (i32.const 100)))))
(func $case (result i64) (i64.const 0))

;;; operators-loads
(func $case (result i64)
  (local $v128 v128) (local $i32 i32) (local $i64 i64) (local $f32 f32) (local $f64 f64)
  (local.set $i32 (i32.const 2000)) (local.set $i64 (i64.const 3)) (local.set $f32 (f32.const 1.5))
  (local.set $f64 (f64.const 2.5)) (local.set $v128 (v128.const i32x4 1 2 3 4))
  local.get $i32 i32.load drop
  local.get $i32 i64.load drop
  local.get $i32 f32.load drop
  local.get $i32 f64.load drop
  local.get $i32 i32.load8_s drop
  local.get $i32 i32.load8_u drop
  local.get $i32 i32.load16_s drop
  local.get $i32 i32.load16_u drop
  local.get $i32 i64.load8_s drop
  local.get $i32 i64.load8_u drop
  local.get $i32 i64.load16_s drop
  local.get $i32 i64.load16_u drop
  local.get $i32 i64.load32_s drop
  local.get $i32 i64.load32_u drop
  local.get $i32 v128.load drop
  local.get $i32 v128.load8x8_s drop
  local.get $i32 v128.load8x8_u drop
  local.get $i32 v128.load16x4_s drop
  local.get $i32 v128.load16x4_u drop
  local.get $i32 v128.load32x2_s drop
  local.get $i32 v128.load32x2_u drop
  local.get $i32 v128.load8_splat drop
  local.get $i32 v128.load16_splat drop
  local.get $i32 v128.load32_splat drop
  local.get $i32 v128.load64_splat drop
  local.get $i32 v128.load32_zero drop
  local.get $i32 v128.load64_zero drop
  local.get $i32 local.get $v128 v128.load8_lane 1 drop
  local.get $i32 local.get $v128 v128.load16_lane 1 drop
  local.get $i32 local.get $v128 v128.load32_lane 1 drop
  local.get $i32 local.get $v128 v128.load64_lane 1 drop
  (i64.const 0))

;;; operators-stores
(func $case (result i64)
  (local $v128 v128) (local $i32 i32) (local $i64 i64) (local $f32 f32) (local $f64 f64)
  (local.set $i32 (i32.const 2000)) (local.set $i64 (i64.const 3)) (local.set $f32 (f32.const 1.5))
  (local.set $f64 (f64.const 2.5)) (local.set $v128 (v128.const i32x4 1 2 3 4))
  local.get $i32 local.get $i32 i32.store
  local.get $i32 local.get $i64 i64.store
  local.get $i32 local.get $f32 f32.store
  local.get $i32 local.get $f64 f64.store
  local.get $i32 local.get $i32 i32.store8
  local.get $i32 local.get $i32 i32.store16
  local.get $i32 local.get $i64 i64.store8
  local.get $i32 local.get $i64 i64.store16
  local.get $i32 local.get $i64 i64.store32
  local.get $i32 local.get $v128 v128.store
  local.get $i32 local.get $v128 v128.store8_lane 1
  local.get $i32 local.get $v128 v128.store16_lane 1
  local.get $i32 local.get $v128 v128.store32_lane 1
  local.get $i32 local.get $v128 v128.store64_lane 1
  (i64.const 0))

;;; operators-i32
(func $case (result i64)
  (local $v128 v128) (local $i32 i32) (local $i64 i64) (local $f32 f32) (local $f64 f64)
  (local.set $i32 (i32.const 2000)) (local.set $i64 (i64.const 3)) (local.set $f32 (f32.const 1.5))
  (local.set $f64 (f64.const 2.5)) (local.set $v128 (v128.const i32x4 1 2 3 4))
  local.get $i32 i32.eqz drop
  local.get $i32 local.get $i32 i32.eq drop
  local.get $i32 local.get $i32 i32.ne drop
  local.get $i32 local.get $i32 i32.lt_s drop
  local.get $i32 local.get $i32 i32.lt_u drop
  local.get $i32 local.get $i32 i32.gt_s drop
  local.get $i32 local.get $i32 i32.gt_u drop
  local.get $i32 local.get $i32 i32.le_s drop
  local.get $i32 local.get $i32 i32.le_u drop
  local.get $i32 local.get $i32 i32.ge_s drop
  local.get $i32 local.get $i32 i32.ge_u drop
  local.get $i32 i32.clz drop
  local.get $i32 i32.ctz drop
  local.get $i32 i32.popcnt drop
  local.get $i32 local.get $i32 i32.add drop
  local.get $i32 local.get $i32 i32.sub drop
  local.get $i32 local.get $i32 i32.mul drop
  local.get $i32 local.get $i32 i32.div_s drop
  local.get $i32 local.get $i32 i32.div_u drop
  local.get $i32 local.get $i32 i32.rem_s drop
  local.get $i32 local.get $i32 i32.rem_u drop
  local.get $i32 local.get $i32 i32.and drop
  local.get $i32 local.get $i32 i32.or drop
  local.get $i32 local.get $i32 i32.xor drop
  local.get $i32 local.get $i32 i32.shl drop
  local.get $i32 local.get $i32 i32.shr_s drop
  local.get $i32 local.get $i32 i32.shr_u drop
  local.get $i32 local.get $i32 i32.rotl drop
  local.get $i32 local.get $i32 i32.rotr drop
  local.get $i64 i32.wrap_i64 drop
  local.get $f32 i32.trunc_f32_s drop
  local.get $f32 i32.trunc_f32_u drop
  local.get $f64 i32.trunc_f64_s drop
  local.get $f64 i32.trunc_f64_u drop
  local.get $f32 i32.reinterpret_f32 drop
  local.get $i32 i32.extend8_s drop
  local.get $i32 i32.extend16_s drop
  local.get $f32 i32.trunc_sat_f32_s drop
  local.get $f32 i32.trunc_sat_f32_u drop
  local.get $f64 i32.trunc_sat_f64_s drop
  local.get $f64 i32.trunc_sat_f64_u drop
  (i64.const 0))

;;; operators-i64
(func $case (result i64)
  (local $v128 v128) (local $i32 i32) (local $i64 i64) (local $f32 f32) (local $f64 f64)
  (local.set $i32 (i32.const 2000)) (local.set $i64 (i64.const 3)) (local.set $f32 (f32.const 1.5))
  (local.set $f64 (f64.const 2.5)) (local.set $v128 (v128.const i32x4 1 2 3 4))
  local.get $i64 i64.eqz drop
  local.get $i64 local.get $i64 i64.eq drop
  local.get $i64 local.get $i64 i64.ne drop
  local.get $i64 local.get $i64 i64.lt_s drop
  local.get $i64 local.get $i64 i64.lt_u drop
  local.get $i64 local.get $i64 i64.gt_s drop
  local.get $i64 local.get $i64 i64.gt_u drop
  local.get $i64 local.get $i64 i64.le_s drop
  local.get $i64 local.get $i64 i64.le_u drop
  local.get $i64 local.get $i64 i64.ge_s drop
  local.get $i64 local.get $i64 i64.ge_u drop
  local.get $i64 i64.clz drop
  local.get $i64 i64.ctz drop
  local.get $i64 i64.popcnt drop
  local.get $i64 local.get $i64 i64.add drop
  local.get $i64 local.get $i64 i64.sub drop
  local.get $i64 local.get $i64 i64.mul drop
  local.get $i64 local.get $i64 i64.div_s drop
  local.get $i64 local.get $i64 i64.div_u drop
  local.get $i64 local.get $i64 i64.rem_s drop
  local.get $i64 local.get $i64 i64.rem_u drop
  local.get $i64 local.get $i64 i64.and drop
  local.get $i64 local.get $i64 i64.or drop
  local.get $i64 local.get $i64 i64.xor drop
  local.get $i64 local.get $i64 i64.shl drop
  local.get $i64 local.get $i64 i64.shr_s drop
  local.get $i64 local.get $i64 i64.shr_u drop
  local.get $i64 local.get $i64 i64.rotl drop
  local.get $i64 local.get $i64 i64.rotr drop
  local.get $i32 i64.extend_i32_s drop
  local.get $i32 i64.extend_i32_u drop
  local.get $f32 i64.trunc_f32_s drop
  local.get $f32 i64.trunc_f32_u drop
  local.get $f64 i64.trunc_f64_s drop
  local.get $f64 i64.trunc_f64_u drop
  local.get $f64 i64.reinterpret_f64 drop
  local.get $i64 i64.extend8_s drop
  local.get $i64 i64.extend16_s drop
  local.get $i64 i64.extend32_s drop
  local.get $f32 i64.trunc_sat_f32_s drop
  local.get $f32 i64.trunc_sat_f32_u drop
  local.get $f64 i64.trunc_sat_f64_s drop
  local.get $f64 i64.trunc_sat_f64_u drop
  (i64.const 0))

;;; operators-f32
(func $case (result i64)
  (local $v128 v128) (local $i32 i32) (local $i64 i64) (local $f32 f32) (local $f64 f64)
  (local.set $i32 (i32.const 2000)) (local.set $i64 (i64.const 3)) (local.set $f32 (f32.const 1.5))
  (local.set $f64 (f64.const 2.5)) (local.set $v128 (v128.const i32x4 1 2 3 4))
  local.get $f32 local.get $f32 f32.eq drop
  local.get $f32 local.get $f32 f32.ne drop
  local.get $f32 local.get $f32 f32.lt drop
  local.get $f32 local.get $f32 f32.gt drop
  local.get $f32 local.get $f32 f32.le drop
  local.get $f32 local.get $f32 f32.ge drop
  local.get $f32 f32.abs drop
  local.get $f32 f32.neg drop
  local.get $f32 f32.ceil drop
  local.get $f32 f32.floor drop
  local.get $f32 f32.trunc drop
  local.get $f32 f32.nearest drop
  local.get $f32 f32.sqrt drop
  local.get $f32 local.get $f32 f32.add drop
  local.get $f32 local.get $f32 f32.sub drop
  local.get $f32 local.get $f32 f32.mul drop
  local.get $f32 local.get $f32 f32.div drop
  local.get $f32 local.get $f32 f32.min drop
  local.get $f32 local.get $f32 f32.max drop
  local.get $f32 local.get $f32 f32.copysign drop
  local.get $i32 f32.convert_i32_s drop
  local.get $i32 f32.convert_i32_u drop
  local.get $i64 f32.convert_i64_s drop
  local.get $i64 f32.convert_i64_u drop
  local.get $f64 f32.demote_f64 drop
  local.get $i32 f32.reinterpret_i32 drop
  (i64.const 0))

;;; operators-f64
(func $case (result i64)
  (local $v128 v128) (local $i32 i32) (local $i64 i64) (local $f32 f32) (local $f64 f64)
  (local.set $i32 (i32.const 2000)) (local.set $i64 (i64.const 3)) (local.set $f32 (f32.const 1.5))
  (local.set $f64 (f64.const 2.5)) (local.set $v128 (v128.const i32x4 1 2 3 4))
  local.get $f64 local.get $f64 f64.eq drop
  local.get $f64 local.get $f64 f64.ne drop
  local.get $f64 local.get $f64 f64.lt drop
  local.get $f64 local.get $f64 f64.gt drop
  local.get $f64 local.get $f64 f64.le drop
  local.get $f64 local.get $f64 f64.ge drop
  local.get $f64 f64.abs drop
  local.get $f64 f64.neg drop
  local.get $f64 f64.ceil drop
  local.get $f64 f64.floor drop
  local.get $f64 f64.trunc drop
  local.get $f64 f64.nearest drop
  local.get $f64 f64.sqrt drop
  local.get $f64 local.get $f64 f64.add drop
  local.get $f64 local.get $f64 f64.sub drop
  local.get $f64 local.get $f64 f64.mul drop
  local.get $f64 local.get $f64 f64.div drop
  local.get $f64 local.get $f64 f64.min drop
  local.get $f64 local.get $f64 f64.max drop
  local.get $f64 local.get $f64 f64.copysign drop
  local.get $i32 f64.convert_i32_s drop
  local.get $i32 f64.convert_i32_u drop
  local.get $i64 f64.convert_i64_s drop
  local.get $i64 f64.convert_i64_u drop
  local.get $f32 f64.promote_f32 drop
  local.get $i64 f64.reinterpret_i64 drop
  (i64.const 0))

;;; operators-i8x16
(func $case (result i64)
  (local $v128 v128) (local $i32 i32) (local $i64 i64) (local $f32 f32) (local $f64 f64)
  (local.set $i32 (i32.const 2000)) (local.set $i64 (i64.const 3)) (local.set $f32 (f32.const 1.5))
  (local.set $f64 (f64.const 2.5)) (local.set $v128 (v128.const i32x4 1 2 3 4))
  local.get $v128 local.get $v128 i8x16.shuffle 3 17 9 0 31 5 22 8 1 30 12 7 19 2 27 14 drop
  local.get $v128 i8x16.extract_lane_s 1 drop
  local.get $v128 i8x16.extract_lane_u 1 drop
  local.get $v128 local.get $i32 i8x16.replace_lane 1 drop
  local.get $v128 local.get $v128 i8x16.swizzle drop
  local.get $i32 i8x16.splat drop
  local.get $v128 local.get $v128 i8x16.eq drop
  local.get $v128 local.get $v128 i8x16.ne drop
  local.get $v128 local.get $v128 i8x16.lt_s drop
  local.get $v128 local.get $v128 i8x16.lt_u drop
  local.get $v128 local.get $v128 i8x16.gt_s drop
  local.get $v128 local.get $v128 i8x16.gt_u drop
  local.get $v128 local.get $v128 i8x16.le_s drop
  local.get $v128 local.get $v128 i8x16.le_u drop
  local.get $v128 local.get $v128 i8x16.ge_s drop
  local.get $v128 local.get $v128 i8x16.ge_u drop
  local.get $v128 i8x16.abs drop
  local.get $v128 i8x16.neg drop
  local.get $v128 i8x16.popcnt drop
  local.get $v128 i8x16.all_true drop
  local.get $v128 i8x16.bitmask drop
  local.get $v128 local.get $v128 i8x16.narrow_i16x8_s drop
  local.get $v128 local.get $v128 i8x16.narrow_i16x8_u drop
  local.get $v128 local.get $i32 i8x16.shl drop
  local.get $v128 local.get $i32 i8x16.shr_s drop
  local.get $v128 local.get $i32 i8x16.shr_u drop
  local.get $v128 local.get $v128 i8x16.add drop
  local.get $v128 local.get $v128 i8x16.add_sat_s drop
  local.get $v128 local.get $v128 i8x16.add_sat_u drop
  local.get $v128 local.get $v128 i8x16.sub drop
  local.get $v128 local.get $v128 i8x16.sub_sat_s drop
  local.get $v128 local.get $v128 i8x16.sub_sat_u drop
  local.get $v128 local.get $v128 i8x16.min_s drop
  local.get $v128 local.get $v128 i8x16.min_u drop
  local.get $v128 local.get $v128 i8x16.max_s drop
  local.get $v128 local.get $v128 i8x16.max_u drop
  local.get $v128 local.get $v128 i8x16.avgr_u drop
  (i64.const 0))

;;; operators-i16x8
(func $case (result i64)
  (local $v128 v128) (local $i32 i32) (local $i64 i64) (local $f32 f32) (local $f64 f64)
  (local.set $i32 (i32.const 2000)) (local.set $i64 (i64.const 3)) (local.set $f32 (f32.const 1.5))
  (local.set $f64 (f64.const 2.5)) (local.set $v128 (v128.const i32x4 1 2 3 4))
  local.get $v128 i16x8.extract_lane_s 1 drop
  local.get $v128 i16x8.extract_lane_u 1 drop
  local.get $v128 local.get $i32 i16x8.replace_lane 1 drop
  local.get $i32 i16x8.splat drop
  local.get $v128 local.get $v128 i16x8.eq drop
  local.get $v128 local.get $v128 i16x8.ne drop
  local.get $v128 local.get $v128 i16x8.lt_s drop
  local.get $v128 local.get $v128 i16x8.lt_u drop
  local.get $v128 local.get $v128 i16x8.gt_s drop
  local.get $v128 local.get $v128 i16x8.gt_u drop
  local.get $v128 local.get $v128 i16x8.le_s drop
  local.get $v128 local.get $v128 i16x8.le_u drop
  local.get $v128 local.get $v128 i16x8.ge_s drop
  local.get $v128 local.get $v128 i16x8.ge_u drop
  local.get $v128 i16x8.extadd_pairwise_i8x16_s drop
  local.get $v128 i16x8.extadd_pairwise_i8x16_u drop
  local.get $v128 i16x8.abs drop
  local.get $v128 i16x8.neg drop
  local.get $v128 local.get $v128 i16x8.q15mulr_sat_s drop
  local.get $v128 i16x8.all_true drop
  local.get $v128 i16x8.bitmask drop
  local.get $v128 local.get $v128 i16x8.narrow_i32x4_s drop
  local.get $v128 local.get $v128 i16x8.narrow_i32x4_u drop
  local.get $v128 i16x8.extend_low_i8x16_s drop
  local.get $v128 i16x8.extend_high_i8x16_s drop
  local.get $v128 i16x8.extend_low_i8x16_u drop
  local.get $v128 i16x8.extend_high_i8x16_u drop
  local.get $v128 local.get $i32 i16x8.shl drop
  local.get $v128 local.get $i32 i16x8.shr_s drop
  local.get $v128 local.get $i32 i16x8.shr_u drop
  local.get $v128 local.get $v128 i16x8.add drop
  local.get $v128 local.get $v128 i16x8.add_sat_s drop
  local.get $v128 local.get $v128 i16x8.add_sat_u drop
  local.get $v128 local.get $v128 i16x8.sub drop
  local.get $v128 local.get $v128 i16x8.sub_sat_s drop
  local.get $v128 local.get $v128 i16x8.sub_sat_u drop
  local.get $v128 local.get $v128 i16x8.mul drop
  local.get $v128 local.get $v128 i16x8.min_s drop
  local.get $v128 local.get $v128 i16x8.min_u drop
  local.get $v128 local.get $v128 i16x8.max_s drop
  local.get $v128 local.get $v128 i16x8.max_u drop
  local.get $v128 local.get $v128 i16x8.avgr_u drop
  local.get $v128 local.get $v128 i16x8.extmul_low_i8x16_s drop
  local.get $v128 local.get $v128 i16x8.extmul_high_i8x16_s drop
  local.get $v128 local.get $v128 i16x8.extmul_low_i8x16_u drop
  local.get $v128 local.get $v128 i16x8.extmul_high_i8x16_u drop
  (i64.const 0))

;;; operators-i32x4
(func $case (result i64)
  (local $v128 v128) (local $i32 i32) (local $i64 i64) (local $f32 f32) (local $f64 f64)
  (local.set $i32 (i32.const 2000)) (local.set $i64 (i64.const 3)) (local.set $f32 (f32.const 1.5))
  (local.set $f64 (f64.const 2.5)) (local.set $v128 (v128.const i32x4 1 2 3 4))
  local.get $v128 i32x4.extract_lane 1 drop
  local.get $v128 local.get $i32 i32x4.replace_lane 1 drop
  local.get $i32 i32x4.splat drop
  local.get $v128 local.get $v128 i32x4.eq drop
  local.get $v128 local.get $v128 i32x4.ne drop
  local.get $v128 local.get $v128 i32x4.lt_s drop
  local.get $v128 local.get $v128 i32x4.lt_u drop
  local.get $v128 local.get $v128 i32x4.gt_s drop
  local.get $v128 local.get $v128 i32x4.gt_u drop
  local.get $v128 local.get $v128 i32x4.le_s drop
  local.get $v128 local.get $v128 i32x4.le_u drop
  local.get $v128 local.get $v128 i32x4.ge_s drop
  local.get $v128 local.get $v128 i32x4.ge_u drop
  local.get $v128 i32x4.extadd_pairwise_i16x8_s drop
  local.get $v128 i32x4.extadd_pairwise_i16x8_u drop
  local.get $v128 i32x4.abs drop
  local.get $v128 i32x4.neg drop
  local.get $v128 i32x4.all_true drop
  local.get $v128 i32x4.bitmask drop
  local.get $v128 i32x4.extend_low_i16x8_s drop
  local.get $v128 i32x4.extend_high_i16x8_s drop
  local.get $v128 i32x4.extend_low_i16x8_u drop
  local.get $v128 i32x4.extend_high_i16x8_u drop
  local.get $v128 local.get $i32 i32x4.shl drop
  local.get $v128 local.get $i32 i32x4.shr_s drop
  local.get $v128 local.get $i32 i32x4.shr_u drop
  local.get $v128 local.get $v128 i32x4.add drop
  local.get $v128 local.get $v128 i32x4.sub drop
  local.get $v128 local.get $v128 i32x4.mul drop
  local.get $v128 local.get $v128 i32x4.min_s drop
  local.get $v128 local.get $v128 i32x4.min_u drop
  local.get $v128 local.get $v128 i32x4.max_s drop
  local.get $v128 local.get $v128 i32x4.max_u drop
  local.get $v128 local.get $v128 i32x4.dot_i16x8_s drop
  local.get $v128 local.get $v128 i32x4.extmul_low_i16x8_s drop
  local.get $v128 local.get $v128 i32x4.extmul_high_i16x8_s drop
  local.get $v128 local.get $v128 i32x4.extmul_low_i16x8_u drop
  local.get $v128 local.get $v128 i32x4.extmul_high_i16x8_u drop
  local.get $v128 i32x4.trunc_sat_f32x4_s drop
  local.get $v128 i32x4.trunc_sat_f32x4_u drop
  local.get $v128 i32x4.trunc_sat_f64x2_s_zero drop
  local.get $v128 i32x4.trunc_sat_f64x2_u_zero drop
  (i64.const 0))

;;; operators-i64x2
(func $case (result i64)
  (local $v128 v128) (local $i32 i32) (local $i64 i64) (local $f32 f32) (local $f64 f64)
  (local.set $i32 (i32.const 2000)) (local.set $i64 (i64.const 3)) (local.set $f32 (f32.const 1.5))
  (local.set $f64 (f64.const 2.5)) (local.set $v128 (v128.const i32x4 1 2 3 4))
  local.get $v128 i64x2.extract_lane 1 drop
  local.get $v128 local.get $i64 i64x2.replace_lane 1 drop
  local.get $i64 i64x2.splat drop
  local.get $v128 local.get $v128 i64x2.eq drop
  local.get $v128 local.get $v128 i64x2.ne drop
  local.get $v128 local.get $v128 i64x2.lt_s drop
  local.get $v128 local.get $v128 i64x2.gt_s drop
  local.get $v128 local.get $v128 i64x2.le_s drop
  local.get $v128 local.get $v128 i64x2.ge_s drop
  local.get $v128 i64x2.abs drop
  local.get $v128 i64x2.neg drop
  local.get $v128 i64x2.all_true drop
  local.get $v128 i64x2.bitmask drop
  local.get $v128 i64x2.extend_low_i32x4_s drop
  local.get $v128 i64x2.extend_high_i32x4_s drop
  local.get $v128 i64x2.extend_low_i32x4_u drop
  local.get $v128 i64x2.extend_high_i32x4_u drop
  local.get $v128 local.get $i32 i64x2.shl drop
  local.get $v128 local.get $i32 i64x2.shr_s drop
  local.get $v128 local.get $i32 i64x2.shr_u drop
  local.get $v128 local.get $v128 i64x2.add drop
  local.get $v128 local.get $v128 i64x2.sub drop
  local.get $v128 local.get $v128 i64x2.mul drop
  local.get $v128 local.get $v128 i64x2.extmul_low_i32x4_s drop
  local.get $v128 local.get $v128 i64x2.extmul_high_i32x4_s drop
  local.get $v128 local.get $v128 i64x2.extmul_low_i32x4_u drop
  local.get $v128 local.get $v128 i64x2.extmul_high_i32x4_u drop
  (i64.const 0))

;;; operators-f32x4
(func $case (result i64)
  (local $v128 v128) (local $i32 i32) (local $i64 i64) (local $f32 f32) (local $f64 f64)
  (local.set $i32 (i32.const 2000)) (local.set $i64 (i64.const 3)) (local.set $f32 (f32.const 1.5))
  (local.set $f64 (f64.const 2.5)) (local.set $v128 (v128.const i32x4 1 2 3 4))
  local.get $v128 f32x4.extract_lane 1 drop
  local.get $v128 local.get $f32 f32x4.replace_lane 1 drop
  local.get $f32 f32x4.splat drop
  local.get $v128 local.get $v128 f32x4.eq drop
  local.get $v128 local.get $v128 f32x4.ne drop
  local.get $v128 local.get $v128 f32x4.lt drop
  local.get $v128 local.get $v128 f32x4.gt drop
  local.get $v128 local.get $v128 f32x4.le drop
  local.get $v128 local.get $v128 f32x4.ge drop
  local.get $v128 f32x4.ceil drop
  local.get $v128 f32x4.floor drop
  local.get $v128 f32x4.trunc drop
  local.get $v128 f32x4.nearest drop
  local.get $v128 f32x4.abs drop
  local.get $v128 f32x4.neg drop
  local.get $v128 f32x4.sqrt drop
  local.get $v128 local.get $v128 f32x4.add drop
  local.get $v128 local.get $v128 f32x4.sub drop
  local.get $v128 local.get $v128 f32x4.mul drop
  local.get $v128 local.get $v128 f32x4.div drop
  local.get $v128 local.get $v128 f32x4.min drop
  local.get $v128 local.get $v128 f32x4.max drop
  local.get $v128 local.get $v128 f32x4.pmin drop
  local.get $v128 local.get $v128 f32x4.pmax drop
  local.get $v128 f32x4.convert_i32x4_s drop
  local.get $v128 f32x4.convert_i32x4_u drop
  local.get $v128 f32x4.demote_f64x2_zero drop
  (i64.const 0))

;;; operators-f64x2
(func $case (result i64)
  (local $v128 v128) (local $i32 i32) (local $i64 i64) (local $f32 f32) (local $f64 f64)
  (local.set $i32 (i32.const 2000)) (local.set $i64 (i64.const 3)) (local.set $f32 (f32.const 1.5))
  (local.set $f64 (f64.const 2.5)) (local.set $v128 (v128.const i32x4 1 2 3 4))
  local.get $v128 f64x2.extract_lane 1 drop
  local.get $v128 local.get $f64 f64x2.replace_lane 1 drop
  local.get $f64 f64x2.splat drop
  local.get $v128 local.get $v128 f64x2.eq drop
  local.get $v128 local.get $v128 f64x2.ne drop
  local.get $v128 local.get $v128 f64x2.lt drop
  local.get $v128 local.get $v128 f64x2.gt drop
  local.get $v128 local.get $v128 f64x2.le drop
  local.get $v128 local.get $v128 f64x2.ge drop
  local.get $v128 f64x2.ceil drop
  local.get $v128 f64x2.floor drop
  local.get $v128 f64x2.trunc drop
  local.get $v128 f64x2.nearest drop
  local.get $v128 f64x2.abs drop
  local.get $v128 f64x2.neg drop
  local.get $v128 f64x2.sqrt drop
  local.get $v128 local.get $v128 f64x2.add drop
  local.get $v128 local.get $v128 f64x2.sub drop
  local.get $v128 local.get $v128 f64x2.mul drop
  local.get $v128 local.get $v128 f64x2.div drop
  local.get $v128 local.get $v128 f64x2.min drop
  local.get $v128 local.get $v128 f64x2.max drop
  local.get $v128 local.get $v128 f64x2.pmin drop
  local.get $v128 local.get $v128 f64x2.pmax drop
  local.get $v128 f64x2.convert_low_i32x4_s drop
  local.get $v128 f64x2.convert_low_i32x4_u drop
  local.get $v128 f64x2.promote_low_f32x4 drop
  (i64.const 0))

;;; operators-v128
(func $case (result i64)
  (local $v128 v128) (local $i32 i32) (local $i64 i64) (local $f32 f32) (local $f64 f64)
  (local.set $i32 (i32.const 2000)) (local.set $i64 (i64.const 3)) (local.set $f32 (f32.const 1.5))
  (local.set $f64 (f64.const 2.5)) (local.set $v128 (v128.const i32x4 1 2 3 4))
  local.get $v128 v128.not drop
  local.get $v128 local.get $v128 v128.and drop
  local.get $v128 local.get $v128 v128.andnot drop
  local.get $v128 local.get $v128 v128.or drop
  local.get $v128 local.get $v128 v128.xor drop
  local.get $v128 local.get $v128 local.get $v128 v128.bitselect drop
  local.get $v128 v128.any_true drop
  (i64.const 0))
