;; The imports and the core of a state machine, with the durable table 900 and the derived table 901.
;; - The command `c` asks for a checksum, and responds with the rows that `scan` returns.
;; - Any other command deletes a derived row whose key has 8 MiB and one byte.
;; - A query calls `length` 100,000 times, and has an empty response.
(import "instar:machine/tables@2.0.0" (instance $tables
  (type $page-type (record (field "rows" (list u8)) (field "more" bool)))
  (export "page" (type $page (eq $page-type)))
  (export "scan" (func (param "table" u32) (param "start" (list u8)) (param "end" (list u8))
    (param "limit" u32) (param "reverse" bool) (result $page)))
  (export "delete" (func (param "table" u32) (param "key" (list u8))))))
(import "instar:machine/answer@2.0.0" (instance $answer (export "length" (func (result u64)))))

(core module $heap
  (memory (export "memory") 129)
  (func (export "realloc") (param i32 i32 i32 i32) (result i32) (i32.const 1024)))
(core instance $heap (instantiate $heap))
(alias core export $heap "memory" (core memory $heap-memory))
(alias core export $heap "realloc" (core func $heap-realloc))
(core func $scan (canon lower (func $tables "scan") (memory $heap-memory) (realloc $heap-realloc)))
(core func $delete (canon lower (func $tables "delete") (memory $heap-memory)))
(core func $length (canon lower (func $answer "length")))
(core instance $host
  (export "scan" (func $scan))
  (export "delete" (func $delete))
  (export "length" (func $length)))

(core module $guest
  (import "heap" "memory" (memory 129))
  (import "host" "scan" (func $scan (param i32 i32 i32 i32 i32 i32 i32 i32)))
  (import "host" "delete" (func $delete (param i32 i32 i32)))
  (import "host" "length" (func $length (result i64)))
  (export "memory" (memory 0))
  ;; The description, its texts, and its tables.
  (data (i32.const 100) "\80\00\00\00\05\00\00\00\85\00\00\00\01\00\00\00\01\00\00\00\a0\00\00\00\02")
  (data (i32.const 128) "small1rowsindex")
  (data (i32.const 160) "\84\03\00\00\86\00\00\00\04\00\00\00\00")
  (data (i32.const 176) "\85\03\00\00\8a\00\00\00\05\00\00\00\01")
  ;; The result of `rebuild`: done.
  (data (i32.const 400) "\01")
  ;; A checksum of at most one row and one byte, from the first key on.
  (data (i32.const 500) "instar:checksum\01\00\00\00\01\00\00\00\00\00\00\00")
  (func (export "realloc") (param i32 i32 i32 i32) (result i32) (i32.const 1024))
  (func (export "describe") (result i32) (i32.const 100))
  (func (export "apply") (param i64 i64) (param $command i32) (param i32) (result i32)
    (if (i32.eq (i32.load8_u (local.get $command)) (i32.const 0x63))
      (then
        (call $scan (i32.const 900) (i32.const 500) (i32.const 27) (i32.const 0) (i32.const 1)
          (i32.const 0) (i32.const 0) (i32.const 204)))
      (else (call $delete (i32.const 901) (i32.const 0) (i32.const 0x800001))))
    (i32.const 200))
  (func (export "query") (param i32 i32) (result i32) (local $calls i32)
    (loop $again
      (drop (call $length))
      (local.set $calls (i32.add (local.get $calls) (i32.const 1)))
      (br_if $again (i32.lt_u (local.get $calls) (i32.const 100000))))
    (i32.const 304))
  (func (export "admit") (param i32 i32 i32) (result i32) unreachable)
  (func (export "figures") (result i32) unreachable)
  (func (export "next-task") (result i32) unreachable)
  (func (export "rebuild") (param i32 i32) (result i32) (i32.const 400))
  (func (export "migrate") (param i32 i32 i32) (result i32) unreachable)
  (func (export "check") (param i32 i32) (result i32) unreachable))
(core instance $guest (instantiate $guest (with "heap" (instance $heap)) (with "host" (instance $host))))
