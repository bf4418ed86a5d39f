;; A plugin that calls WASI. The first byte of its config selects the call: uppercase letters misbehave in `init`, and
;; lowercase letters respond with the call's result.
(component $root
  (import "piko:plugin/types@0.1.0" (instance $types
    (type $pair (tuple string (list u8)))
    (export "header" (type $header (eq $pair)))
    (type $headers (list $header))
    (type $bytes (list u8))
    (type $fields (record (field "status" u16) (field "headers" $headers) (field "body" $bytes)))
    (export "response" (type $response (eq $fields)))
    (type $cases (variant (case "next") (case "respond" $response)))
    (export "verdict" (type $verdict (eq $cases)))))
  (alias export $types "verdict" (type $verdict))
  (import "piko:plugin/http@0.1.0" (instance $http (export "request" (type (sub resource)))))
  (alias export $http "request" (type $request))
  (import "wasi:clocks/wall-clock@0.2.0" (instance $clock
    (type $fields (record (field "seconds" u64) (field "nanoseconds" u32)))
    (export "datetime" (type $datetime (eq $fields)))
    (export "now" (func (result $datetime)))))
  (import "wasi:random/random@0.2.6" (instance $random
    (export "get-random-bytes" (func (param "len" u64) (result (list u8))))))
  (import "wasi:cli/environment@0.2.0" (instance $environment
    (export "get-environment" (func (result (list (tuple string string)))))))
  (import "wasi:io/streams@0.2.0" (instance $streams
    (export "error" (type $error (sub resource)))
    (export "output-stream" (type $stream (sub resource)))
    (type $cases (variant (case "last-operation-failed" (own $error)) (case "closed")))
    (export "stream-error" (type $stream-error (eq $cases)))
    (export "[method]output-stream.blocking-write-and-flush"
      (func (param "self" (borrow $stream)) (param "contents" (list u8)) (result (result (error $stream-error)))))))
  (alias export $streams "output-stream" (type $stream))
  (import "wasi:cli/stderr@0.2.0" (instance $stderr
    (alias outer $root $stream (type $outer))
    (export "output-stream" (type $same (eq $outer)))
    (export "get-stderr" (func (result (own $same))))))
  (import "wasi:sockets/instance-network@0.2.0" (instance $sockets
    (export "network" (type $network (sub resource)))
    (export "instance-network" (func (result (own $network))))))

  (core module $heap
    (memory (export "memory") 2)
    (func (export "realloc") (param i32 i32 i32 i32) (result i32) (i32.const 65536)))
  (core instance $heap (instantiate $heap))
  (alias core export $heap "memory" (core memory $memory))
  (alias core export $heap "realloc" (core func $realloc))
  (core func $drop (canon resource.drop $request))
  (core func $close (canon resource.drop $stream))
  (core func $now (canon lower (func $clock "now") (memory $memory)))
  (core func $random (canon lower (func $random "get-random-bytes") (memory $memory) (realloc $realloc)))
  (core func $env (canon lower (func $environment "get-environment") (memory $memory) (realloc $realloc)))
  (core func $stderr (canon lower (func $stderr "get-stderr")))
  (core func $write (canon lower (func $streams "[method]output-stream.blocking-write-and-flush") (memory $memory)))
  (core func $network (canon lower (func $sockets "instance-network")))

  (core module $module
    (import "host" "memory" (memory 2))
    (import "host" "drop" (func $drop (param i32)))
    (import "host" "close" (func $close (param i32)))
    (import "host" "now" (func $now (param i32)))
    (import "host" "random" (func $random (param i64 i32)))
    (import "host" "env" (func $env (param i32)))
    (import "host" "stderr" (func $stderr (result i32)))
    (import "host" "write" (func $write (param i32 i32 i32 i32)))
    (import "host" "network" (func $network (result i32)))
    (global $mode (mut i32) (i32.const 0))
    (data (i32.const 2048) "line 7\n  Error: boom\n")
    (func $is (param i32) (result i32) (i32.eq (global.get $mode) (local.get 0)))
    (func (export "init") (param $config i32) (param i32) (result i32)
      (local $opened i32)
      (global.set $mode (i32.load8_u (local.get $config)))
      ;; Closed handles do not count against the limit.
      (loop $next
        (call $close (call $stderr))
        (local.set $opened (i32.add (local.get $opened) (i32.const 1)))
        (br_if $next (i32.lt_u (local.get $opened) (i32.const 2000))))
      (if (call $is (i32.const 72)) (then (loop $leak (drop (call $stderr)) (br $leak)))) ;; H
      (if (call $is (i32.const 82)) (then (call $random (i64.const -1) (i32.const 256)))) ;; R
      (if (call $is (i32.const 83)) (then (drop (call $network)))) ;; S
      (if (call $is (i32.const 84)) ;; T
        (then (call $write (call $stderr) (i32.const 2048) (i32.const 21) (i32.const 256)) unreachable))
      ;; Zeros: ok.
      (i32.const 1024))
    ;; respond { status: 200, headers: [], body }, with the body's address and length at 528.
    (func (export "on-request") (param $request i32) (result i32)
      (call $drop (local.get $request))
      (i32.store8 (i32.const 512) (i32.const 1))
      (i32.store16 (i32.const 516) (i32.const 200))
      (if (call $is (i32.const 99)) ;; c
        (then
          (call $now (i32.const 256))
          (i32.store (i32.const 528) (i32.const 256))
          (i32.store (i32.const 532) (i32.const 8))))
      (if (call $is (i32.const 101)) (then (call $env (i32.const 528)))) ;; e
      (if (call $is (i32.const 114)) (then (call $random (i64.const 16) (i32.const 528)))) ;; r
      (i32.const 512)))
  (core instance $instance (instantiate $module (with "host" (instance
    (export "memory" (memory $memory))
    (export "drop" (func $drop))
    (export "close" (func $close))
    (export "now" (func $now))
    (export "random" (func $random))
    (export "env" (func $env))
    (export "stderr" (func $stderr))
    (export "write" (func $write))
    (export "network" (func $network))))))
  (func $init (param "config" string) (result (result (error string)))
    (canon lift (core func $instance "init") (memory $memory) (realloc $realloc)))
  (func $on-request (param "req" (borrow $request)) (result $verdict)
    (canon lift (core func $instance "on-request") (memory $memory)))
  (instance $lifecycle (export "init" (func $init)))
  (instance $hook (export "on-request" (func $on-request)))
  (export "piko:plugin/lifecycle@0.1.0" (instance $lifecycle))
  (export "piko:plugin/request-hook@0.1.0" (instance $hook)))
