# The register of bounds. limits_test.ts checks each entry against the code; docs/development/limits.md explains the subject.
#
#   name:      a constant, or a property of an exported object. Its doc comment says what happens at the bound.
#   file:      the file that defines it
#   value:     a number, with one of the units B, KiB, MiB, ms, s, min and h, or without a unit
#   metric:    the metric that counts what happens at the bound, if there is one
#   test:      the name of the test that reaches the bound
#   testFile:  the file of that test

The proxy:
  - name: maxConnections
    file: agent/proxy/limits.ts
    value: 16,384
    metric: hypercore_proxy_refused_connections_total
    test: at the connection limit idle connections are evicted, busy ones are not
    testFile: agent/proxy/http1/limits_test.ts
  - name: maxTotal
    file: agent/proxy/limits.ts
    value: 131,072
    metric: hypercore_proxy_evicted_connections_total
    test: "rule 8: a client that fills a pool with requests keeps nobody else out"
    testFile: agent/proxy/shares_test.ts
  - name: maxOpenStreams
    file: agent/proxy/limits.ts
    value: 32,768
    metric: hypercore_proxy_evicted_connections_total
    test: "rule 8: a client that fills the pool of HTTP/2 streams keeps nobody out"
    testFile: agent/proxy/shares_test.ts
  - name: MAX_WAITING_CHECKS
    file: agent/proxy/rules/password_checks.ts
    value: 64
    metric: hypercore_proxy_requests_total
    test: a client that guesses delays another by one check, and is refused beyond the limit
    testFile: agent/proxy/rules/passwords_test.ts
  - name: MAX_REMEMBERED
    file: agent/proxy/rules/password_checks.ts
    value: 4,096
    test: a failed check admits nobody, and the oldest password is forgotten at the limit
    testFile: agent/proxy/rules/passwords_test.ts
  - name: MAX_MATCHED_URL_BYTES
    file: agent/proxy/rules/redirects.ts
    value: 4 KiB
    metric: hypercore_proxy_requests_total
    test: a redirect with a pattern replaces its matches in the URL
    testFile: agent/proxy/rules/redirects_test.ts
  - name: MAX_TRACKED
    file: agent/proxy/http2/workload_conn.ts
    value: 1,024
    test: "rule 8: requests that a server ignores are tracked up to a limit"
    testFile: agent/proxy/http2/workload_conn_test.ts
  - name: maxDatagramClients
    file: agent/proxy/limits.ts
    value: 8,192
    metric: hypercore_proxy_evicted_connections_total
    test: "rule 8: a client that fills the pool of UDP clients evicts only itself"
    testFile: agent/proxy/shares_test.ts
  - name: handshakeTimeoutMs
    file: agent/proxy/limits.ts
    value: 10 s
    metric: hypercore_proxy_cut_connections_total
    test: "rule 8: unauthenticated hop connections are limited in number and time"
    testFile: agent/proxy/io/closer_test.ts
  - name: lingerTimeoutMs
    file: agent/proxy/limits.ts
    value: 2 s
    metric: hypercore_proxy_cut_connections_total
    test: a TLS client that does not read its response is cut after the linger timeout
    testFile: agent/proxy/io/closer_test.ts
  - name: lingerTotalMs
    file: agent/proxy/limits.ts
    value: 30 s
    test: "rule 8: input after an early response is bounded in pause, time and bytes"
    testFile: agent/proxy/io/closer_test.ts
  - name: lingerBytes
    file: agent/proxy/limits.ts
    value: 1,073,741,824
    test: "rule 8: input after an early response is bounded in pause, time and bytes"
    testFile: agent/proxy/io/closer_test.ts
  - name: MAX_ENDING
    file: agent/proxy/io/closer.ts
    value: 1,024
    metric: hypercore_proxy_cut_connections_total
    test: "rule 8: at the limit of closing TLS connections the oldest is cut"
    testFile: agent/proxy/io/closer_test.ts
  - name: MAX_COLLECTED
    file: agent/proxy/io/closer.ts
    value: 256
    metric: hypercore_proxy_cut_connections_total
    test: "rule 8: connections to cut are batched up to a limit"
    testFile: agent/proxy/io/closer_test.ts
  - name: maxHopConnections
    file: agent/proxy/limits.ts
    value: 8,192
    metric: hypercore_proxy_hops_refused_total
    test: connections of other nodes beyond the limit are closed
    testFile: agent/proxy/hop/membership_test.ts
  - name: maxHopOpenings
    file: agent/proxy/limits.ts
    value: 4,096
    metric: hypercore_proxy_hops_refused_total
    test: a flood of unauthenticated connections is evicted and blocks no member
    testFile: agent/proxy/hop/membership_test.ts
  - name: maxRelays
    file: agent/proxy/limits.ts
    value: 32,768
    metric: hypercore_proxy_relays_refused_total
    test: relayed connections beyond the limit are closed and counted
    testFile: agent/proxy/relay/relays_test.ts
  - name: MAX_UDP_CLIENTS
    file: agent/proxy/relay/udp_ports.ts
    value: 1,024
    test: "rule 8: the clients of a UDP port are limited, and the oldest is evicted"
    testFile: agent/proxy/relay/datagrams_test.ts
  - name: MAX_PENDING_BYTES
    file: agent/proxy/relay/datagrams.ts
    value: 256 KiB
    test: "rule 8: datagrams for a slow link are limited, and keep their order"
    testFile: agent/proxy/relay/datagrams_test.ts
  - name: MAX_ACCESS_LOG_BYTES
    file: agent/proxy/telemetry/access_log_file.ts
    value: 67,108,864
    test: "rule 8: the access log is limited on disk and in memory"
    testFile: agent/proxy/telemetry/access_log_test.ts
  - name: MAX_QUEUED_ACCESS_CHARS
    file: agent/proxy/telemetry/access_log_file.ts
    value: 8,388,608
    test: "rule 8: the access log is limited on disk and in memory"
    testFile: agent/proxy/telemetry/access_log_test.ts
  - name: MAX_HELD_PACKETS
    file: runtime/network/sleep/gate.ts
    value: 256
    test: "rule 8: the packets that wait for a workload are limited, and repeated ones count once"
    testFile: runtime/network/sleep/gate_test.ts
  - name: DATAGRAM_IDLE_MS
    file: agent/proxy/relay/datagrams.ts
    value: 1 min
    test: a relay of datagrams ends a minute after the last one
    testFile: agent/proxy/relay/datagrams_test.ts
  - name: MAX_STREAMS
    file: agent/proxy/hop/mux/session.ts
    value: 256
    test: "rule 8: concurrent streams are limited; further ones are reset"
    testFile: agent/proxy/hop/mux/session_test.ts
  - name: MAX_HELD_BYTES
    file: agent/proxy/hop/mux/session.ts
    value: 128 KiB
    test: "rule 8: data buffered for a stalled connection is limited"
    testFile: agent/proxy/hop/mux/frame_writer_test.ts
  - name: MAX_UNSENT_BYTES
    file: agent/proxy/hop/mux/session.ts
    value: 1 MiB
    test: "rule 8: a peer whose buffered frames exceed the limit is disconnected"
    testFile: agent/proxy/hop/mux/frame_writer_test.ts
  - name: MAX_WINDOW_BYTES
    file: agent/proxy/hop/mux/windows.ts
    value: 4 MiB
    test: "rule 8: a window grows up to its limit"
    testFile: agent/proxy/hop/mux/windows_test.ts
  - name: MAX_GROWTH_BYTES
    file: agent/proxy/hop/mux/windows.ts
    value: 64 MiB
    test: "rule 8: the growth of all windows is limited, and released once per window"
    testFile: agent/proxy/hop/mux/windows_test.ts
  - name: MAX_DIALS
    file: agent/proxy/hop/sessions.ts
    value: 3
    metric: hypercore_proxy_requests_total
    test: a node that closes each session immediately is retried a limited number of times
    testFile: agent/proxy/hop/sessions_test.ts
  - name: hopSilenceMs
    file: agent/proxy/limits.ts
    value: 20 s
    test: requests to an unresponsive node are retried elsewhere or fail with a status
    testFile: agent/proxy/hop/sessions_test.ts
  - name: MAX_CERTIFICATES
    file: agent/proxy/hop/dialer.ts
    value: 4,096
    test: "rule 8: the certificate cache is bounded; evicted certificates are fetched again"
    testFile: agent/proxy/hop/dialer_test.ts
  - name: maxHeadBytes
    file: agent/proxy/limits.ts
    value: 32 KiB
    metric: hypercore_proxy_requests_total
    test: too long, truncated and missing heads are distinguished
    testFile: agent/proxy/io/source_test.ts
  - name: maxRequestLineBytes
    file: agent/proxy/limits.ts
    value: 8 KiB
    metric: hypercore_proxy_requests_total
    test: HTTP/2 requests that HTTP/1.1 cannot represent are rejected
    testFile: agent/proxy/http2/connection_test.ts
  - name: maxHeaders
    file: agent/proxy/limits.ts
    value: 100
    metric: hypercore_proxy_requests_total
    test: HTTP/2 requests that HTTP/1.1 cannot represent are rejected
    testFile: agent/proxy/http2/connection_test.ts
  - name: maxTrailerBytes
    file: agent/proxy/limits.ts
    value: 8 KiB
    metric: hypercore_proxy_requests_total
    test: each limit and timeout has its own response status
    testFile: agent/proxy/http1/limits_test.ts
  - name: maxInterimResponses
    file: agent/proxy/limits.ts
    value: 16
    metric: hypercore_proxy_requests_total
    test: a faulty upstream cannot forge a second response or a complete body
    testFile: agent/proxy/upstream/exchange_test.ts
  - name: headTimeoutMs
    file: agent/proxy/limits.ts
    value: 10 s
    metric: hypercore_proxy_requests_total
    test: hundreds of slow clients are timed out while others are served
    testFile: agent/proxy/http1/limits_test.ts
  - name: idleTimeoutMs
    file: agent/proxy/limits.ts
    value: 1 min
    metric: hypercore_proxy_requests_total
    test: a slow client blocks its workload instead of filling memory
    testFile: agent/proxy/mod_test.ts
  - name: responseTimeoutMs
    file: agent/proxy/limits.ts
    value: 1 min
    metric: hypercore_proxy_requests_total
    test: each limit and timeout has its own response status
    testFile: agent/proxy/http1/limits_test.ts
  - name: maxUpstreamConnections
    file: agent/proxy/limits.ts
    value: 4,096
    metric: hypercore_proxy_requests_total
    test: each limit and timeout has its own response status
    testFile: agent/proxy/http1/limits_test.ts
  - name: maxStreams
    file: agent/proxy/limits.ts
    value: 200
    metric: hypercore_proxy_requests_total
    test: streams beyond the limit get 503
    testFile: agent/proxy/http2/faults_test.ts
  - name: MAX_HELLO_BYTES
    file: runtime/deno/client_hello.ts
    value: 16 KiB
    test: "rule 8: the size and the records of a ClientHello are limited"
    testFile: runtime/deno/tls_by_name_test.ts
  - name: MAX_HELLO_RECORDS
    file: runtime/deno/client_hello.ts
    value: 64
    test: "rule 8: the size and the records of a ClientHello are limited"
    testFile: runtime/deno/tls_by_name_test.ts
  - name: MAX_OPENING_BYTES
    file: agent/proxy/http2/opening.ts
    value: 128 KiB
    test: "rule 8: an HTTP/2 client that sends too much before its first request is refused"
    testFile: agent/proxy/http2/passthrough_test.ts
  - name: maxStreamResets
    file: agent/proxy/limits.ts
    value: 200
    metric: hypercore_proxy_requests_total
    test: a client that resets many streams is disconnected
    testFile: agent/proxy/http2/faults_test.ts
  - name: maxStaleWaits
    file: agent/proxy/limits.ts
    value: 1,024
    metric: hypercore_proxy_requests_total
    test: "rule 8: the number of requests that wait for a route is limited"
    testFile: agent/proxy/routing/stale_routes_test.ts
  - name: maxHeldRequests
    file: agent/proxy/limits.ts
    value: 1,024
    metric: hypercore_proxy_requests_total
    test: "rule 8: the number and time of requests that wait for a sleeping workload are limited"
    testFile: agent/proxy/sleep/local_workloads_test.ts
  - name: wakeTimeoutMs
    file: agent/proxy/limits.ts
    value: 1 min
    metric: hypercore_proxy_requests_total
    test: "rule 8: the number and time of requests that wait for a sleeping workload are limited"
    testFile: agent/proxy/sleep/local_workloads_test.ts
  - name: startTimeoutMs
    file: agent/proxy/limits.ts
    value: 10 s
    metric: hypercore_proxy_requests_total
    test: "rule 8: requests for a workload that never accepts connections wait for a limited time"
    testFile: agent/proxy/sleep/local_workloads_test.ts
  - name: MAX_REMEMBERED_REPORTS
    file: agent/proxy/routing/stale_routes.ts
    value: 1,024
    test: stale routes are reported at most once per second
    testFile: agent/proxy/routing/stale_routes_test.ts
  - name: MAX_NOTICES
    file: agent/proxy/telemetry/notices.ts
    value: 64
    test: "rule 8: notices of a worker are rate-limited"
    testFile: agent/proxy/telemetry/notices_test.ts
  - name: MAX_FREE_SMALL
    file: agent/proxy/io/buffers.ts
    value: 512
    test: "rule 8: the buffer pool keeps a bounded number of free buffers of its two sizes"
    testFile: agent/proxy/io/buffers_test.ts
  - name: MAX_FREE_LARGE
    file: agent/proxy/io/buffers.ts
    value: 32
    test: "rule 8: the buffer pool keeps a bounded number of free buffers of its two sizes"
    testFile: agent/proxy/io/buffers_test.ts

The APIs:
  - name: MAX_CONNECTIONS
    file: agent/api/listener.ts
    value: 1,024
    metric: hypercore_api_refused_connections_total
    test: "rule 8: connections beyond the limit evict one without an accepted call"
    testFile: agent/api/listener_test.ts
  - name: HEAD_TIMEOUT_MS
    file: agent/api/listener.ts
    value: 10 s
    test: "rule 8: a connection without a request or TLS handshake times out"
    testFile: agent/api/listener_test.ts
  - name: IDLE_TIMEOUT_MS
    file: agent/api/listener.ts
    value: 5 min
    test: "rule 8: a connection without calls times out, one with an idle call does not"
    testFile: agent/api/idle_test.ts
  - name: MAX_CONCURRENT_STREAMS
    file: agent/api/listener.ts
    value: 128
    test: concurrent calls of an HTTP/2 connection are bounded
    testFile: agent/api/listener_test.ts
  - name: MAX_HEADER_BYTES
    file: agent/api/listener.ts
    value: 16 KiB
    test: invalid input and oversized headers do not affect other clients
    testFile: agent/api/listener_test.ts
  - name: MAX_MESSAGE_BYTES
    file: agent/api/handler.ts
    value: 4 MiB
    metric: hypercore_api_calls_total
    test: the API port rejects other requests
    testFile: agent/node/mod_test.ts
  - name: MAX_JSON_DEPTH
    file: runtime/lib/json.ts
    value: 32
    metric: hypercore_api_calls_total
    test: "rule 8: JSON nested deeper than the limit is refused"
    testFile: runtime/lib/json_test.ts
  - name: MAX_BODY_BYTES
    file: agent/api/http/mod.ts
    value: 1 MiB
    metric: hypercore_http_requests_total
    test: the HTTP API rejects invalid requests with status and reason
    testFile: agent/node/mod_test.ts
  - name: MAX_SESSIONS
    file: agent/scheduling/forwarding/workload_service.ts
    value: 128
    metric: hypercore_api_calls_total
    test: exec and attach sessions share a limit
    testFile: agent/scheduling/forwarding/limits_test.ts
  - name: MAX_FORWARDED
    file: agent/scheduling/forwarding/port_forward.ts
    value: 128
    metric: hypercore_api_calls_total
    test: forwarded connections are bounded
    testFile: agent/scheduling/forwarding/limits_test.ts
  - name: MAX_EXECS
    file: runtime/io/execs.ts
    value: 256
    metric: hypercore_api_calls_total
    test: exec
    testFile: runtime/io/exec_e2e_test.ts
  - name: MAX_ARCHIVES
    file: agent/storage/volumes/volume_service.ts
    value: 8
    metric: hypercore_api_calls_total
    test: a node exports and imports a limited number of volumes at the same time
    testFile: agent/storage/volumes/volume_service_test.ts
  - name: MAX_CHANGES
    file: runtime/volumes/rsync.ts
    value: 2,000,000
    test: all files are compared if the list of changes is too long
    testFile: runtime/volumes/changed_files_test.ts
  - name: MAX_SENT_VOLUMES
    file: agent/scheduling/moves/transfer_service.ts
    value: 16
    metric: hypercore_peer_calls_total
    test: a node sends a limited number of volumes at the same time
    testFile: agent/scheduling/moves/transfer_service_test.ts
  - name: MAX_LOG_STREAMS
    file: agent/scheduling/forwarding/workload_service.ts
    value: 256
    metric: hypercore_api_calls_total
    test: log streams are bounded
    testFile: agent/scheduling/forwarding/limits_test.ts
  - name: MAX_OUTPUT_BYTES
    file: agent/scheduling/forwarding/exec_sync.ts
    value: 1 MiB
    test: a command's output is bounded, for both streams together
    testFile: agent/scheduling/forwarding/exec_sync_test.ts
  - name: MAX_COMMAND_MS
    file: agent/scheduling/forwarding/exec_sync.ts
    value: 1 h
    test: a command's time is bounded, and its output until then is returned
    testFile: agent/scheduling/forwarding/exec_sync_test.ts
  - name: MAX_FILE_BYTES
    file: runtime/files/file_access.ts
    value: 1,024 MiB
    metric: hypercore_http_requests_total
    test: curl and a token with a scope run untrusted code through any node
    testFile: tests/e2e/sandbox_cluster_e2e_test.ts
  - name: MAX_UPLOAD_PAUSE_MS
    file: agent/api/http/files.ts
    value: 1 min
    metric: hypercore_http_requests_total
    test: an upload ends if its client stalls, but not if its workload does
    testFile: agent/api/http/files_test.ts
  - name: MAX_FILE_COPIES
    file: agent/scheduling/forwarding/file_service.ts
    value: 16
    metric: hypercore_api_calls_total
    test: copies of files are bounded
    testFile: agent/scheduling/forwarding/limits_test.ts
  - name: MAX_LOG_RESPONSE_BYTES
    file: agent/scheduling/forwarding/cluster_calls.ts
    value: 3 MiB
    metric: hypercore_api_calls_total
    test: a log response contains the newest whole lines that fit
    testFile: agent/scheduling/forwarding/limits_test.ts
  - name: MAX_IMAGE_TRANSFERS
    file: agent/storage/images/image_service.ts
    value: 16
    metric: hypercore_api_calls_total
    test: image transfers are bounded
    testFile: agent/scheduling/forwarding/limits_test.ts
  - name: MAX_EVENT_READERS
    file: runtime/lib/channel.ts
    value: 256
    metric: hypercore_event_readers
    test: "rule 8: readers of events are limited, slow ones disconnected"
    testFile: runtime/lib/channel_test.ts
  - name: MAX_CHANNEL_ITEMS
    file: runtime/lib/channel.ts
    value: 8,192
    metric: hypercore_event_readers_cut_off_total
    test: "rule 8: readers of events are limited, slow ones disconnected"
    testFile: runtime/lib/channel_test.ts
  - name: MAX_SESSION_MS
    file: agent/api/http/logins.ts
    value: 24 h
    test: a session needs its cookie, its key, its port and its agent, and ends
    testFile: agent/api/http/logins_test.ts
  - name: MAX_BROWSER_SESSIONS
    file: agent/api/http/logins.ts
    value: 32
    test: "rule 8: a token with many sessions ends only its own"
    testFile: agent/api/http/logins_test.ts
  - name: MAX_CODES
    file: agent/api/http/logins.ts
    value: 100
    test: "rule 8: login codes are valid once, for a limited time, and limited in number"
    testFile: agent/api/http/logins_test.ts
  - name: MAX_CODE_MS
    file: agent/api/http/logins.ts
    value: 5 min
    test: "rule 8: login codes are valid once, for a limited time, and limited in number"
    testFile: agent/api/http/logins_test.ts
  - name: MAX_PAST_EVENTS
    file: agent/cluster/state/cluster_events.ts
    value: 500
    test: past events are kept up to a limit
    testFile: agent/cluster/state/cluster_events_test.ts
  - name: MAX_EVENT_FILE_BYTES
    file: agent/operations/history/core/limits.ts
    value: 4 MiB
    test: a crash loop displaces no events or incidents but its own
    testFile: agent/operations/history/history_store_test.ts
  - name: MAX_INCIDENTS
    file: agent/operations/history/core/limits.ts
    value: 2,000
    test: a crash loop displaces no events or incidents but its own
    testFile: agent/operations/history/history_store_test.ts
  - name: MAX_HISTORY_AGE_MS
    file: agent/operations/history/core/limits.ts
    value: 720 h
    test: thousands of sandboxes displace no application, and old entries are forgotten
    testFile: agent/operations/history/history_store_test.ts
  - name: MAX_PERIODS
    file: agent/operations/history/core/limits.ts
    value: 200
    test: a coverage has a limited number of periods, and keeps its beginning
    testFile: agent/operations/history/core/merge_test.ts
  - name: MAX_LISTED_EVENTS
    file: agent/operations/history/history_service.ts
    value: 10,000
    test: responses have a limited number of events and incidents, and say so
    testFile: agent/operations/history/history_store_test.ts
  - name: MAX_LISTED_INCIDENTS
    file: agent/operations/history/history_service.ts
    value: 200
    test: responses have a limited number of events and incidents, and say so
    testFile: agent/operations/history/history_store_test.ts
  - name: MAX_EVENT_NAMES
    file: agent/operations/history/history_service.ts
    value: 256
    test: responses have a limited number of events and incidents, and say so
    testFile: agent/operations/history/history_store_test.ts
  - name: MAX_SHARED_EVENTS
    file: agent/cluster/state/shared_events.ts
    value: 60
    test: a node gossips few events per minute, and fewer for one application
    testFile: agent/cluster/state/shared_events_test.ts
  - name: MAX_SHARED_PER_NAME
    file: agent/cluster/state/shared_events.ts
    value: 10
    test: a node gossips few events per minute, and fewer for one application
    testFile: agent/cluster/state/shared_events_test.ts
  - name: MAX_SERIES
    file: agent/operations/monitoring/local_metrics.ts
    value: 8,192
    test: "rule 8: metrics are kept for a limited number of workloads"
    testFile: agent/operations/monitoring/metrics_test.ts
  - name: MAX_JOIN_ADDRESSES
    file: agent/cluster/members/join_address.ts
    value: 64
    metric: hypercore_api_calls_total
    test: "rule 8: the number of addresses per join is limited"
    testFile: agent/operations/admin/admin_service_test.ts
  - name: MAX_QUERY_MS
    file: agent/operations/admin/admin_service.ts
    value: 10 min
    metric: hypercore_api_calls_total
    test: "rule 8: the duration of a query is limited"
    testFile: agent/operations/admin/admin_service_test.ts
  - name: MAX_ATTEST_CALLS
    file: agent/trust/beacon/attestations.ts
    value: 16
    metric: hypercore_api_calls_total
    test: "rule 8: concurrent attestations are limited"
    testFile: agent/trust/beacon/attestations_test.ts
  - name: MAX_PROOF_CALLS
    file: agent/trust/proof/proof_service.ts
    value: 16
    metric: hypercore_api_calls_total
    test: proofs per response and concurrent calls are bounded
    testFile: agent/trust/proof/proof_service_test.ts
  - name: MAX_SHOWN_PROOFS
    file: agent/trust/proof/proof_service.ts
    value: 4,096
    metric: hypercore_api_calls_total
    test: proofs per response and concurrent calls are bounded
    testFile: agent/trust/proof/proof_service_test.ts
  - name: MAX_AUDIT_BYTES
    file: agent/api/audit/audit_log.ts
    value: 8 MiB
    test: "rule 8: a client with many calls displaces only its own audit entries"
    testFile: agent/api/audit/audit_log_test.ts
  - name: MAX_QUEUED_AUDIT_BYTES
    file: agent/api/audit/audit_log.ts
    value: 1 MiB
    test: "rule 8: audit entries that wait for the disk are bounded"
    testFile: agent/api/audit/audit_log_test.ts
  - name: MAX_REFUSAL_KINDS
    file: agent/api/audit/audit_log.ts
    value: 64
    test: "rule 8: refused calls are summarized once a minute, in a limited number of entries"
    testFile: agent/api/audit/audit_log_test.ts
  - name: MAX_UNRECORDED_MS
    file: agent/api/audit/record_calls.ts
    value: 5 s
    test: a stream that its client keeps from ending has an audit entry
    testFile: agent/api/audit/record_calls_test.ts
  - name: MAX_CALL_BURST
    file: agent/api/call_limits.ts
    value: 2,000
    metric: hypercore_api_calls_total
    test: "rule 8: the calls of each token are limited in rate and number"
    testFile: agent/api/call_limits_test.ts
  - name: MAX_CALL_RATE
    file: agent/api/call_limits.ts
    value: 200
    metric: hypercore_api_calls_total
    test: "rule 8: the calls of each token are limited in rate and number"
    testFile: agent/api/call_limits_test.ts
  - name: MAX_RECORDED_BURST
    file: agent/api/call_limits.ts
    value: 1,000
    metric: hypercore_api_calls_total
    test: "rule 8: the calls of each token are limited in rate and number"
    testFile: agent/api/call_limits_test.ts
  - name: MAX_RECORDED_RATE
    file: agent/api/call_limits.ts
    value: 1
    metric: hypercore_api_calls_total
    test: "rule 8: the calls of each token are limited in rate and number"
    testFile: agent/api/call_limits_test.ts
  - name: MAX_OPEN_CALLS
    file: agent/api/call_limits.ts
    value: 192
    metric: hypercore_api_calls_total
    test: "rule 8: the calls of each token are limited in rate and number"
    testFile: agent/api/call_limits_test.ts
  - name: MAX_AUDIT_ENTRIES
    file: agent/api/audit/mod.ts
    value: 5,000
    test: audit entries of all nodes are merged and limited in number
    testFile: agent/api/audit/mod_test.ts

Workloads of a node:
  - name: MAX_WORKLOADS
    file: agent/spec/limits.ts
    value: 4,096
    metric: hypercore_spawn_duration_seconds
    test: admission limits the workloads of a node
    testFile: agent/workloads/core_test.ts
  - name: MAX_RELAYED_RANGE
    file: agent/spec/limits.ts
    value: 128
    test: loopback and the PROXY protocol are only relayed, long ranges only forwarded
    testFile: agent/network/ports/mod_test.ts
  - name: MAX_HOST_PORTS
    file: agent/spec/limits.ts
    value: 1,024
    metric: hypercore_spawn_duration_seconds
    test: "rule 6b: admission limits the open host ports of a node"
    testFile: agent/workloads/core_test.ts
  - name: MAX_QUEUED_PER_WORKLOAD
    file: agent/spec/limits.ts
    value: 64
    metric: hypercore_api_calls_total
    test: a limited lock refuses work beyond its queue, for that key only
    testFile: runtime/lib/locks_test.ts
  - name: MAX_CONCURRENT_SLEEPS
    file: agent/workloads/sleep/mod.ts
    value: 16
    test: "rule 8: few workloads fall asleep or wake at a time, in the order of requests"
    testFile: agent/workloads/sleep/mod_test.ts
  - name: MAX_CONCURRENT_WAKES
    file: agent/workloads/sleep/mod.ts
    value: 8
    test: "rule 8: few workloads fall asleep or wake at a time, in the order of requests"
    testFile: agent/workloads/sleep/mod_test.ts
  - name: MAX_CONCURRENT_PREPARATIONS
    file: agent/workloads/sleep/mod.ts
    value: 2
    test: "rule 8: few workloads prepare their next start at a time, and a request does not wait for that"
    testFile: agent/workloads/sleep/mod_test.ts
  - name: MAX_VM_EXECS
    file: runtime/vm/mod.ts
    value: 16
    test: a container in a virtual machine works like one on the node
    testFile: runtime/vm/vm_e2e_test.ts
  - name: MAX_REPORT_BYTES
    file: runtime/vm/state.ts
    value: 8 KiB
    test: a guest's reports count only if they are short and well-formed
    testFile: runtime/vm/vm_test.ts
  - name: MAX_WATCHED_FILES
    file: runtime/vm/suspension.ts
    value: 100,000
    test: a service in a microVM sleeps with a mirrored volume
    testFile: tests/e2e/suspended_vms_e2e_test.ts
  - name: MAX_RESUMED_FOR_STOP
    file: runtime/vm/mod.ts
    value: 2
    test: only two suspended guests run at a time to be stopped
    testFile: runtime/vm/suspension_test.ts
  - name: MAX_KERNEL_BYTES
    file: runtime/vm/kernel.ts
    value: 256 MiB
    test: boot files are built again if a source has changed, and only from a kernel
    testFile: runtime/vm/vm_test.ts
  - name: MAX_BOOT_MS
    file: agent/spec/limits.ts
    value: 10 min
    test: the agent takes settings for VMs from flags and variables, within limits
    testFile: cli/commands/agent/agent_test.ts
  - name: MAX_CONCURRENT_STARTS
    file: agent/spec/limits.ts
    value: 16
    metric: hypercore_workloads
    test: "rule 8: concurrent starts are limited, and others are queued"
    testFile: agent/workloads/manager_test.ts
  - name: MAX_CONCURRENT_CHECKS
    file: agent/spec/limits.ts
    value: 64
    test: "rule 8: concurrent health checks are limited, and others wait without failing"
    testFile: agent/workloads/health/mod_test.ts
  - name: MAX_CONCURRENT_SHELL_STARTS
    file: agent/spec/limits.ts
    value: 4
    test: "rule 8: few shells start at a time, but those of new workloads do not wait"
    testFile: agent/workloads/health/mod_test.ts
  - name: MAX_CHECK_OUTPUT
    file: agent/workloads/health/probes.ts
    value: 4,096
    test: a shell runs checks one after the other and keeps the end of their output
    testFile: agent/workloads/health/probes_test.ts
  - name: MAX_VIRTUAL_ADDRESSES
    file: agent/network/discovery/address_book.ts
    value: 16,384
    test: "rule 8: the number of virtual addresses is limited; unused names make room"
    testFile: agent/network/discovery/address_book_test.ts
  - name: MAX_UNUSED_ADDRESSES
    file: agent/network/discovery/address_book.ts
    value: 256
    test: "rule 8: the number of virtual addresses is limited; unused names make room"
    testFile: agent/network/discovery/address_book_test.ts
  - name: MAX_PEER_RULES
    file: runtime/network/policy/rules.ts
    value: 8
    test: a few rules cover the subnets of any number of nodes
    testFile: runtime/network/policy/rules_test.ts
  - name: MAX_UPLINKS
    file: runtime/network/policy/rules.ts
    value: 7
    test: the number of uplinks is limited
    testFile: runtime/network/policy/rules_test.ts
  - name: MAX_FURTHER_SUBNETS
    file: agent/cluster/subnets/core/claims.ts
    value: 16
    metric: hypercore_spawn_duration_seconds
    test: a node's addresses end with its subnets, the pool, or an outdated member
    testFile: agent/cluster/subnets/core/address_supply_test.ts
  - name: MAX_CLASHES
    file: agent/cluster/subnets/core/clashes.ts
    value: 16
    test: a node names each range that clashes, up to a limit
    testFile: agent/cluster/subnets/core/ranges_test.ts
  - name: MAX_CONTAINER_QUERIES
    file: agent/network/discovery/dns/dns_server.ts
    value: 128
    test: "rule 8: queries and DNS connections of a container are limited"
    testFile: agent/network/discovery/dns/dns_server_test.ts
  - name: MAX_CONTAINER_DNS_CONNECTIONS
    file: agent/network/discovery/dns/dns_server.ts
    value: 8
    test: "rule 8: queries and DNS connections of a container are limited"
    testFile: agent/network/discovery/dns/dns_server_test.ts
  - name: MAX_SILENT_SERVERS
    file: agent/network/discovery/dns/forwarder.ts
    value: 256
    test: "rule 8: the silence of the oldest name servers is forgotten"
    testFile: agent/network/discovery/dns/forwarder_test.ts
  - name: MAX_DRAIN_MS
    file: agent/spec/limits.ts
    value: 5 s
    test: "rule 7c: a stop withdraws the route before it stops the container"
    testFile: agent/workloads/manager_test.ts
  - name: MAX_HAND_OVER_MS
    file: agent/scheduling/moves/hand_over.ts
    value: 1 min
    test: a hand-over ends at its time limit and keeps the new instances
    testFile: agent/scheduling/moves/hand_over_test.ts
  - name: MAX_PAUSED_SILENCE_MS
    file: agent/storage/backups/limits.ts
    value: 3 s
    metric: hypercore_backups_failed_total
    test: a backup has the content of the moment in which its workload is paused
    testFile: agent/storage/backups/consistent_backup_test.ts
  - name: MAX_PAUSE_MS
    file: agent/spec/limits.ts
    value: 30 s
    metric: hypercore_backups_failed_total
    test: "rule 8: a workload is paused for a limited time, and then continues"
    testFile: agent/workloads/pause_test.ts
  - name: LEASE_MS
    file: agent/storage/volumes/leases.ts
    value: 25 s
    test: a workload stops when its lease ends, and starts only with a majority
    testFile: agent/storage/volumes/leases_test.ts
  - name: RESTART_LEASE_MS
    file: agent/storage/volumes/leases.ts
    value: 2 min
    test: an agent that stops extends its leases, and the next one shortens them
    testFile: agent/storage/volumes/leases_test.ts
  - name: MAX_VOTERS
    file: agent/storage/volumes/core/voter_choice.ts
    value: 5
    test: "rule 8: a register has five voters at most"
    testFile: agent/storage/volumes/core/limits_test.ts
  - name: MAX_LINEAGE_MOUNTS
    file: agent/storage/mirrors/core/lineage.ts
    value: 32
    test: "rule 8: a register remembers a limited number of mounts"
    testFile: agent/storage/mirrors/core/lineage_test.ts
  - name: MAX_LISTED_COPIES
    file: agent/storage/mirrors/core/copy_plan.ts
    value: 5
    metric: hypercore_volume_copy_in_sync
    test: "rule 8: a register lists a limited number of copies"
    testFile: agent/storage/mirrors/core/core_test.ts
  - name: MAX_KEPT_SPANS
    file: agent/storage/volumes/core/epochs.ts
    value: 8
    test: "rule 8: beyond the limit, the oldest spans between restores count as replaced"
    testFile: agent/storage/volumes/core/epochs_test.ts
  - name: MAX_ROUNDS
    file: agent/storage/volumes/core/register.ts
    value: 16
    test: "rule 8: a proposer that loses every round gives up"
    testFile: agent/storage/volumes/core/limits_test.ts
  - name: MAX_JOINT_ATTEMPTS
    file: agent/storage/volumes/registers.ts
    value: 8
    test: "rule 8: a joint step that other nodes keep undoing gives up"
    testFile: agent/storage/volumes/groups_test.ts
  - name: REWRITE_ENTRIES
    file: agent/storage/volumes/vote_store.ts
    value: 1,024
    test: a voter keeps its id and its promises after compactions and torn writes
    testFile: agent/storage/volumes/vote_store_test.ts
  - name: MAX_PAUSED_WAIT_MS
    file: agent/storage/backups/limits.ts
    value: 5 s
    metric: hypercore_backups_failed_total
    test: "rule 8: a workload continues if another node does not pause in time"
    testFile: agent/storage/backups/backup_run_test.ts
  - name: MAX_RESTORE_POINT_VOLUMES
    file: agent/storage/backups/limits.ts
    value: 32
    metric: hypercore_backups_failed_total
    test: "rule 8: a node backs up a limited number of volumes at one moment"
    testFile: agent/storage/backups/backup_run_test.ts
  - name: MAX_CONCURRENT_BACKUPS
    file: agent/storage/backups/limits.ts
    value: 2
    metric: hypercore_backup_age_seconds
    test: "rule 8: a node makes a limited number of backups at the same time"
    testFile: agent/storage/backups/core_test.ts
  - name: MAX_TARGET_RETRIES
    file: agent/operations/offsite/limits.ts
    value: 6
    test: restic is ended at once if the target is full, and after some retries otherwise
    testFile: agent/operations/offsite/offsite_test.ts
  - name: MAX_CREDENTIAL_BYTES
    file: agent/operations/offsite/limits.ts
    value: 16 KiB
    metric: hypercore_api_calls_total
    test: credentials are limited in size and kind, and are never repeated
    testFile: agent/operations/offsite/offsite_test.ts
  - name: MAX_FORMER_OWNERS
    file: agent/operations/offsite/limits.ts
    value: 16
    test: a cluster writes only under its own mark, or one that it has succeeded
    testFile: agent/operations/offsite/offsite_test.ts
  - name: MAX_REPOSITORY_FILE_BYTES
    file: agent/storage/backups/limits.ts
    value: 1,073,741,824 B
    metric: hypercore_backups_failed_total
    test: a torn or damaged upload leaves a repository unchanged, and no backup without its snapshot
    testFile: agent/storage/backups/repository_store_test.ts
  - name: MAX_EARLY_EVENTS
    file: runtime/containerd/events.ts
    value: 1,024
    test: "rule 8: events buffered during a subscription are bounded"
    testFile: runtime/containerd/events_test.ts
  - name: TEMPORARY_MS
    file: agent/spec/limits.ts
    value: 1 min
    test: a temporary job is removed a minute after its end, also by the next agent
    testFile: agent/workloads/completion_test.ts
  - name: MAX_KEPT_DISKS
    file: runtime/container/kept_disks.ts
    value: 32
    test: "rule 8: the number of kept disks is limited; the oldest are deleted first"
    testFile: runtime/container/disk_e2e_test.ts
  - name: MAX_LAST_METRICS
    file: runtime/container/metrics.ts
    value: 4,096
    test: "rule 8: the last metrics of a limited number of tasks are kept"
    testFile: runtime/container/metrics_test.ts
  - name: MAX_PENDING_WRITE_BYTES
    file: runtime/io/fifo.ts
    value: 4 MiB
    test: a FIFO without a reader is an error or waited for
    testFile: runtime/io/streams_test.ts
  - name: OUTPUT_HIGH_WATER_BYTES
    file: runtime/io/piped_process.ts
    value: 256 KiB
    test: a full output queue blocks its producer until it is read or unbounded
    testFile: runtime/io/streams_test.ts
  - name: READ_BUFFER_BYTES
    file: runtime/io/log_reader.ts
    value: 128 KiB
    test: a line of 100 MB is read in bounded chunks
    testFile: runtime/io/log_test.ts
  - name: MAX_UNCUT_LINE_BYTES
    file: runtime/io/log_window.ts
    value: 1 MiB
    test: a line longer than the scan limit is truncated
    testFile: runtime/io/log_test.ts
  - name: MAX_LOG_MARKS
    file: runtime/io/log_file.ts
    value: 65,536
    test: "rule 8: the times of a log are bounded, and those of old lines become less exact"
    testFile: runtime/io/dated_log_test.ts
  - name: MAX_LOG_NAMES
    file: agent/scheduling/logs/selection.ts
    value: 256
    test: a call for logs has a limited number of names
    testFile: agent/scheduling/logs/logs_test.ts
  - name: MAX_LOG_KEYS
    file: agent/scheduling/logs/log_tag.ts
    value: 64
    test: a node with the logs of too many applications to publish is always asked
    testFile: agent/scheduling/logs/logs_test.ts
  - name: MAX_ENDED_LOG_BYTES
    file: runtime/io/log_retention.ts
    value: 256 MiB
    test: "rule 8: kept logs are limited in number and size; the oldest are deleted"
    testFile: runtime/io/ended_logs_test.ts
  - name: MAX_ENDED_LOGS
    file: runtime/io/log_retention.ts
    value: 4,096
    test: "rule 8: kept logs are limited in number and size; the oldest are deleted"
    testFile: runtime/io/ended_logs_test.ts
  - name: MAX_CONCURRENT_PROOFS
    file: agent/trust/proof/recorder.ts
    value: 4
    metric: ibrl_proof_aggregation_latency_ms
    test: concurrent measurements are bounded
    testFile: agent/trust/proof/recorder_test.ts
  - name: MAX_LOG_BYTES
    file: agent/trust/proof/log.ts
    value: 1 MiB
    test: a log stays valid and within its limit through compactions
    testFile: agent/trust/proof/log_test.ts
  - name: MAX_STOPPED_LOG_BYTES
    file: agent/trust/proof/log.ts
    value: 256 MiB
    test: logs of stopped workloads are bounded in age and size
    testFile: agent/trust/proof/log_test.ts

Spawn requests:
  - name: MAX_CORES
    file: agent/spec/limits.ts
    value: 4,096
    metric: hypercore_api_calls_total
    test: a spawn request with ${what} is refused by field, value and reason
    testFile: agent/spec/mod_test.ts
  - name: MAX_PIDS
    file: agent/spec/container_options.ts
    value: 4,194,304
    metric: hypercore_api_calls_total
    test: a spawn request with ${what} is refused by field, value and reason
    testFile: agent/spec/mod_test.ts
  - name: MAX_CONNECTIONS
    file: agent/spec/container_options.ts
    value: 32,768
    metric: hypercore_api_calls_total
    test: a spawn request with ${what} is refused by field, value and reason
    testFile: agent/spec/mod_test.ts
  - name: MAX_DISK_BYTES
    file: agent/spec/container_options.ts
    value: 1,125,899,906,842,624
    metric: hypercore_api_calls_total
    test: a spawn request with ${what} is refused by field, value and reason
    testFile: agent/spec/mod_test.ts
  - name: MAX_LARGE_BYTES
    file: runtime/ballast.ts
    value: 268,435,456
    test: the large file of a ballast is limited, and released only for workloads
    testFile: runtime/ballast_e2e_test.ts
  - name: MAX_DISK_RATE
    file: agent/spec/container_options.ts
    value: 1,099,511,627,776
    metric: hypercore_api_calls_total
    test: a spawn request with ${what} is refused by field, value and reason
    testFile: agent/spec/mod_test.ts
  - name: MAX_OPEN_FILES
    file: agent/spec/container_options.ts
    value: 1,048,576
    metric: hypercore_api_calls_total
    test: a spawn request with ${what} is refused by field, value and reason
    testFile: agent/spec/mod_test.ts
  - name: MAX_DNS_SERVERS
    file: agent/spec/container_options.ts
    value: 3
    metric: hypercore_api_calls_total
    test: a spawn request with ${what} is refused by field, value and reason
    testFile: agent/spec/mod_test.ts
  - name: MAX_DEVICES
    file: agent/spec/container_options.ts
    value: 64
    metric: hypercore_api_calls_total
    test: a spawn request with ${what} is refused by field, value and reason
    testFile: agent/spec/mod_test.ts
  - name: MAX_DEVICE_FILES
    file: runtime/oci/devices.ts
    value: 256
    metric: hypercore_spawn_duration_seconds
    test: devices and directories of devices are found, within a limit
    testFile: runtime/oci/devices_test.ts
  - name: MAX_LOG_LIMIT_BYTES
    file: agent/spec/container_options.ts
    value: 1,073,741,824
    metric: hypercore_api_calls_total
    test: a spawn request with ${what} is refused by field, value and reason
    testFile: agent/spec/mod_test.ts
  - name: MAX_CAPABILITIES
    file: agent/spec/container_options.ts
    value: 64
    metric: hypercore_api_calls_total
    test: a spawn request with ${what} is refused by field, value and reason
    testFile: agent/spec/mod_test.ts
  - name: MAX_NETWORKS
    file: agent/spec/limits.ts
    value: 16
    metric: hypercore_api_calls_total
    test: a spawn request with ${what} is refused by field, value and reason
    testFile: agent/spec/mod_test.ts
  - name: MAX_SYSCTLS
    file: agent/spec/container_options.ts
    value: 64
    metric: hypercore_api_calls_total
    test: a spawn request with ${what} is refused by field, value and reason
    testFile: agent/spec/mod_test.ts
  - name: MAX_EXTRA_HOSTS
    file: agent/spec/container_options.ts
    value: 64
    metric: hypercore_api_calls_total
    test: a spawn request with ${what} is refused by field, value and reason
    testFile: agent/spec/mod_test.ts
  - name: MAX_SECCOMP_BYTES
    file: runtime/oci/seccomp_profile.ts
    value: 64 KiB
    metric: hypercore_api_calls_total
    test: a spawn request with ${what} is refused by field, value and reason
    testFile: agent/spec/mod_test.ts
  - name: MAX_RESTART_LIMIT
    file: agent/spec/limits.ts
    value: 1,000,000
    metric: hypercore_api_calls_total
    test: a spawn request with ${what} is refused by field, value and reason
    testFile: agent/spec/mod_test.ts
  - name: MAX_HEALTH_MS
    file: agent/spec/limits.ts
    value: 24 h
    metric: hypercore_api_calls_total
    test: a spawn request with ${what} is refused by field, value and reason
    testFile: agent/spec/mod_test.ts
  - name: MAX_HEALTH_RETRIES
    file: agent/spec/limits.ts
    value: 1,000
    metric: hypercore_api_calls_total
    test: a spawn request with ${what} is refused by field, value and reason
    testFile: agent/spec/mod_test.ts
  - name: MAX_HEALTH_COMMAND_LENGTH
    file: agent/spec/limits.ts
    value: 16,384
    metric: hypercore_api_calls_total
    test: a spawn request with ${what} is refused by field, value and reason
    testFile: agent/spec/mod_test.ts
  - name: MAX_HEALTH_PATH_LENGTH
    file: agent/spec/limits.ts
    value: 1,024
    metric: hypercore_api_calls_total
    test: a spawn request with ${what} is refused by field, value and reason
    testFile: agent/spec/mod_test.ts
  - name: MAX_PORTS
    file: agent/spec/limits.ts
    value: 64
    metric: hypercore_api_calls_total
    test: a spawn request with ${what} is refused by field, value and reason
    testFile: agent/spec/mod_test.ts
  - name: MAX_LABELS
    file: agent/spec/limits.ts
    value: 64
    metric: hypercore_api_calls_total
    test: a spawn request with ${what} is refused by field, value and reason
    testFile: agent/spec/mod_test.ts
  - name: MAX_MOUNTS
    file: runtime/volumes/names.ts
    value: 64
    metric: hypercore_api_calls_total
    test: a spawn request with ${what} is refused by field, value and reason
    testFile: agent/spec/mod_test.ts
  - name: MAX_FILES
    file: agent/spec/limits.ts
    value: 64
    metric: hypercore_api_calls_total
    test: a spawn request with ${what} is refused by field, value and reason
    testFile: agent/spec/mod_test.ts
  - name: MAX_BACKUP_VOLUMES
    file: agent/spec/backup_plan.ts
    value: 8
    metric: hypercore_api_calls_total
    test: a spawn request with ${what} is refused by field, value and reason
    testFile: agent/spec/mod_test.ts
  - name: MAX_BACKUP_SECONDS
    file: agent/spec/backup_plan.ts
    value: 2,592,000
    metric: hypercore_api_calls_total
    test: a spawn request with ${what} is refused by field, value and reason
    testFile: agent/spec/mod_test.ts
  - name: MAX_BACKUP_STORES
    file: agent/spec/backup_plan.ts
    value: 3
    metric: hypercore_api_calls_total
    test: a spawn request with ${what} is refused by field, value and reason
    testFile: agent/spec/mod_test.ts
  - name: MAX_KEPT_BACKUPS
    file: agent/spec/backup_plan.ts
    value: 1,000
    metric: hypercore_api_calls_total
    test: a spawn request with ${what} is refused by field, value and reason
    testFile: agent/spec/mod_test.ts
  - name: MAX_ROUTES
    file: agent/spec/limits.ts
    value: 64
    metric: hypercore_api_calls_total
    test: an invalid route is refused with its position and the reason
    testFile: cli/compose/routes/service_routes_test.ts
  - name: MAX_DOMAINS
    file: agent/spec/limits.ts
    value: 10
    metric: hypercore_api_calls_total
    test: a spawn request with ${what} is refused by field, value and reason
    testFile: agent/spec/mod_test.ts
  - name: MAX_GRANTS
    file: agent/api/scope.ts
    value: 64
    metric: hypercore_api_calls_total
    test: invalid tokens are refused with the reason
    testFile: agent/api/tokens/mod_test.ts
  - name: MAX_LABEL_KEY_LENGTH
    file: agent/spec/limits.ts
    value: 128
    metric: hypercore_api_calls_total
    test: a spawn request with ${what} is refused by field, value and reason
    testFile: agent/spec/mod_test.ts
  - name: MAX_LABEL_VALUE_LENGTH
    file: agent/spec/limits.ts
    value: 256
    metric: hypercore_api_calls_total
    test: a spawn request with ${what} is refused by field, value and reason
    testFile: agent/spec/mod_test.ts
  - name: MAX_IMAGE_REF_LENGTH
    file: agent/spec/limits.ts
    value: 512
    metric: hypercore_api_calls_total
    test: a spawn request with ${what} is refused by field, value and reason
    testFile: agent/spec/mod_test.ts
  - name: MAX_SPAWN_POLICY_BYTES
    file: agent/spec/limits.ts
    value: 64 KiB
    metric: hypercore_api_calls_total
    test: a spawn request with ${what} is refused by field, value and reason
    testFile: agent/spec/mod_test.ts
  - name: MAX_ENV_ENTRIES
    file: agent/spec/container_options.ts
    value: 1,024
    metric: hypercore_api_calls_total
    test: errors about the environment never show a value
    testFile: agent/spec/mod_test.ts
  - name: MAX_ENV_ENTRY_BYTES
    file: agent/spec/container_options.ts
    value: 128 KiB
    metric: hypercore_api_calls_total
    test: errors about the environment never show a value
    testFile: agent/spec/mod_test.ts
  - name: MAX_ENV_BYTES
    file: agent/spec/container_options.ts
    value: 256 KiB
    metric: hypercore_api_calls_total
    test: errors about the environment never show a value
    testFile: agent/spec/mod_test.ts
  - name: MAX_CONSTRAINTS
    file: agent/cluster/state/core/limits.ts
    value: 64
    metric: hypercore_api_calls_total
    test: invalid and too long constraints are rejected
    testFile: agent/cluster/state/constraints_test.ts
  - name: MAX_CONSTRAINT_LENGTH
    file: agent/cluster/state/core/limits.ts
    value: 512
    metric: hypercore_api_calls_total
    test: invalid and too long constraints are rejected
    testFile: agent/cluster/state/constraints_test.ts
  - name: MAX_EXPRESSION_LENGTH
    file: agent/cluster/state/core/limits.ts
    value: 256
    metric: hypercore_api_calls_total
    test: invalid and too long constraints are rejected
    testFile: agent/cluster/state/constraints_test.ts
  - name: NAME_DISPUTE_MS
    file: agent/cluster/state/serf_member.ts
    value: 1 min
    test: the gossip key cannot stop a running member by a vote on its name
    testFile: tests/cluster/gossip_key_test.ts
  - name: MAX_NODE_PORTS
    file: agent/node/firewall_ports.ts
    value: 256
    test: a member's tags cannot close privileged or too many ports
    testFile: agent/node/firewall_ports_test.ts
  - name: MAX_PUBLIC_NETWORKS
    file: agent/network/public_networks.ts
    value: 256
    test: each node closes the public networks of all members, as they change
    testFile: agent/network/public_networks_test.ts
  - name: MAX_NETWORK_RULES
    file: runtime/network/rules.ts
    value: 256
    metric: hypercore_spawn_duration_seconds
    test: too many combined network rules are an error
    testFile: agent/trust/policy/tighten_test.ts
  - name: MAX_ID_RANGES
    file: runtime/userns/id_ranges.ts
    value: 28,664
    metric: hypercore_spawn_duration_seconds
    test: an adopted id range is not assigned again, and the number of ranges is limited
    testFile: runtime/userns/id_ranges_test.ts

Images:
  - name: MAX_MANIFEST_BYTES
    file: runtime/image/manifest.ts
    value: 4 MiB
    metric: hypercore_spawn_duration_seconds
    test: a manifest beyond the size limit is rejected during the download
    testFile: runtime/image/registry_test.ts
  - name: MAX_LAYERS
    file: runtime/image/manifest.ts
    value: 127
    metric: hypercore_spawn_duration_seconds
    test: an invalid manifest is rejected with the reason
    testFile: runtime/image/manifest_test.ts
  - name: MAX_INDEX_ENTRIES
    file: runtime/image/manifest.ts
    value: 1,000
    metric: hypercore_spawn_duration_seconds
    test: the number of index entries is limited
    testFile: runtime/image/manifest_test.ts
  - name: MAX_INDEX_DEPTH
    file: runtime/image/select.ts
    value: 4
    metric: hypercore_spawn_duration_seconds
    test: the depth of indexes and the number of documents are limited
    testFile: runtime/image/select_test.ts
  - name: MAX_DOCUMENTS
    file: runtime/image/select.ts
    value: 16
    metric: hypercore_spawn_duration_seconds
    test: the depth of indexes and the number of documents are limited
    testFile: runtime/image/select_test.ts
  - name: MAX_LAYER_BYTES
    file: runtime/image/pull.ts
    value: 131,072 MiB
    metric: hypercore_spawn_duration_seconds
    test: layers without enough disk space are rejected before the download
    testFile: runtime/image/pull_faults_e2e_test.ts
  - name: MAX_ARCHIVE_ENTRIES
    file: runtime/image/archive.ts
    value: 100,000
    metric: hypercore_api_calls_total
    test: the number of archive entries is limited
    testFile: runtime/image/archive_test.ts
  - name: MAX_ATTEMPTS
    file: runtime/image/retry.ts
    value: 3
    metric: hypercore_spawn_duration_seconds
    test: transient failures are retried a limited number of times
    testFile: runtime/image/retry_test.ts
  - name: MAX_SIGNATURE_DOCUMENTS
    file: runtime/image/signature_check.ts
    value: 128
    metric: ibrl_policy_violations_total
    test: "rule 8: the size and number of signatures that are read are limited"
    testFile: runtime/image/signature_check_test.ts
  - name: MAX_SIGNATURE_BYTES
    file: runtime/image/signature_check.ts
    value: 64 KiB
    metric: ibrl_policy_violations_total
    test: "rule 8: the size and number of signatures that are read are limited"
    testFile: runtime/image/signature_check_test.ts
  - name: MAX_REDIRECTS
    file: runtime/image/registry.ts
    value: 5
    metric: hypercore_spawn_duration_seconds
    test: invalid redirects are rejected
    testFile: runtime/image/registry_access_test.ts
  - name: MAX_SENT_BLOBS
    file: agent/storage/images/blob_service.ts
    value: 64
    metric: hypercore_peer_calls_total
    test: "rule 8: a node sends a limited number of blobs at the same time"
    testFile: agent/storage/images/images_test.ts
  - name: MAX_ASKED_BLOBS
    file: agent/storage/images/blob_service.ts
    value: 129
    metric: hypercore_peer_calls_total
    test: "rule 8: a node sends a limited number of blobs at the same time"
    testFile: agent/storage/images/images_test.ts
  - name: MAX_FETCHED_IMAGES
    file: agent/storage/images/blob_service.ts
    value: 1,024
    test: "rule 8: the known fetchers of images are limited"
    testFile: agent/storage/images/images_test.ts
  - name: MAX_FETCHERS
    file: agent/storage/images/blob_service.ts
    value: 4,096
    test: "rule 8: the known fetchers of images are limited"
    testFile: agent/storage/images/images_test.ts
  - name: MAX_LOADED_IMAGES
    file: agent/storage/images/image_records.ts
    value: 1,000
    test: "rule 8: the number of loaded images that all nodes know is limited"
    testFile: agent/storage/images/loaded_images_test.ts
  - name: MAX_SCOPE_IMAGES
    file: agent/storage/images/scoped_images.ts
    value: 128
    metric: hypercore_api_calls_total
    test: the built images of a scope are limited, and evict no others
    testFile: agent/storage/images/scoped_images_test.ts
  - name: MAX_CACHED_TOKENS
    file: runtime/image/registry.ts
    value: 256
    test: "rule 8: the token cache is bounded and evicts the oldest"
    testFile: runtime/image/registry_access_test.ts
  - name: MAX_RECENT_IMAGES
    file: runtime/image/mod.ts
    value: 64
    test: "rule 8: the number of remembered images is limited; the oldest are evicted"
    testFile: runtime/image/mod_test.ts
  - name: MAX_LAG_SAMPLES
    file: runtime/deno/event_loop_lag.ts
    value: 1,200
    test: "rule 8: only the latest samples of the lag are kept"
    testFile: runtime/deno/event_loop_lag_test.ts
  - name: MAX_PREPARED
    file: runtime/network/prepared_networks.ts
    value: 4
    test: a container takes a prepared network, isolated by its own rules
    testFile: runtime/network/prepared_networks_e2e_test.ts
  - name: MAX_CONCURRENT_CHANGES
    file: runtime/network/mod.ts
    value: 8
    metric: hypercore_spawn_duration_seconds
    test: a semaphore limits concurrent operations and serves waiters in order
    testFile: runtime/lib/locks_test.ts
  - name: MAX_COMMAND_OUTPUT_BYTES
    file: runtime/lib/command.ts
    value: 4 MiB
    metric: hypercore_spawn_duration_seconds
    test: commands are limited in time and output, and can be canceled
    testFile: runtime/network/network_test.ts

Between nodes:
  - name: pending
    file: agent/cluster/peer/limits.ts
    value: 192
    metric: hypercore_peer_handshake_failures_total
    test: "rule 8: idle connections from a node's own address are evicted"
    testFile: agent/cluster/peer/port_test.ts
  - name: UNPROVED_BYTES
    file: agent/cluster/peer/handshake/exchange.ts
    value: 32 KiB
    metric: hypercore_peer_handshake_failures_total
    test: "rule 8: a limited number of bytes is read before authentication"
    testFile: agent/cluster/peer/port_test.ts
  - name: enrolMs
    file: agent/cluster/peer/limits.ts
    value: 10 s
    test: a node that stalls while it joins is disconnected
    testFile: agent/cluster/peer/port_test.ts
  - name: MAX_REQUEST_BYTES
    file: agent/cluster/members/enrol_protocol.ts
    value: 32 KiB
    test: the gossip key alone opens no node of a cluster with enrolment
    testFile: tests/cluster/enrolment_test.ts
  - name: MAX_CONCURRENT_QUESTIONS
    file: agent/cluster/members/catch_up.ts
    value: 32
    test: a semaphore limits concurrent operations and serves waiters in order
    testFile: runtime/lib/locks_test.ts
  - name: MAX_OFFERED_ADDRESSES
    file: agent/cluster/state/own_address.ts
    value: 8
    test: a lone node offers private networks first, and no bridge of containers
    testFile: agent/cluster/state/own_address_test.ts
  - name: MAX_TOKEN_USES
    file: agent/operations/admin/admin_service.ts
    value: 1,000
    metric: hypercore_api_calls_total
    test: "rule 8: a join token is limited in time and number of nodes"
    testFile: agent/operations/admin/admin_service_test.ts
  - name: MAX_JOIN_TOKENS
    file: agent/cluster/members/enrolled_nodes.ts
    value: 256
    metric: hypercore_api_calls_total
    test: "rule 8: the number of join tokens is limited, without expired ones"
    testFile: agent/cluster/members/enrolled_nodes_test.ts
  - name: connections
    file: agent/cluster/peer/limits.ts
    value: 2,048
    metric: hypercore_peer_handshake_failures_total
    test: connections beyond the limit are closed until others end
    testFile: agent/cluster/peer/limits_test.ts
  - name: connectionsPerPeer
    file: agent/cluster/peer/limits.ts
    value: 4
    metric: hypercore_peer_connections
    test: connections of one node beyond the limit evict the oldest
    testFile: agent/cluster/peer/limits_test.ts
  - name: streamsPerConnection
    file: agent/cluster/peer/limits.ts
    value: 256
    metric: hypercore_peer_calls_total
    test: calls beyond a connection's limit are queued
    testFile: agent/cluster/peer/limits_test.ts
  - name: messageBytes
    file: agent/cluster/peer/limits.ts
    value: 16 MiB
    metric: hypercore_peer_calls_total
    test: requests and responses above the size limit are refused
    testFile: agent/cluster/peer/limits_test.ts
  - name: openPeers
    file: agent/cluster/peer/limits.ts
    value: 256
    metric: hypercore_peer_connections
    test: open connections are bounded, the least recently used is closed
    testFile: agent/cluster/peer/limits_test.ts
  - name: STREAM_WINDOW_BYTES
    file: agent/cluster/peer/server.ts
    value: 256 KiB
    test: a 64 MiB upload respects backpressure
    testFile: agent/cluster/peer/calls_test.ts
  - name: MAX_PROBES_PER_TICK
    file: agent/network/tunnel/paths.ts
    value: 8
    test: 4,000 peers are probed a few at a time, and then rarely
    testFile: agent/network/tunnel/paths_test.ts
  - name: MAX_CHECKED_PATHS
    file: agent/network/tunnel/mod.ts
    value: 16
    test: a check probes a limited number of paths, the requested ones first
    testFile: agent/network/tunnel/mod_test.ts
  - name: MAX_SAMPLED_NODES
    file: agent/operations/connectivity/own_network.ts
    value: 32
    test: the check of a thousand nodes does bounded work, and says what it has omitted
    testFile: agent/operations/loss/cluster_check_test.ts
  - name: MAX_SENDING
    file: agent/operations/connectivity/own_network.ts
    value: 4
    test: concurrent checks share one network, and only a few send at a time
    testFile: agent/operations/connectivity/own_network_test.ts
  - name: MAX_COMPARED_PORTS
    file: agent/operations/connectivity/own_network.ts
    value: 128
    test: a firewall is compared with a limited number of published ports
    testFile: agent/operations/connectivity/own_network_test.ts
  - name: MAX_PROBED_PORTS
    file: agent/operations/connectivity/probe_targets.ts
    value: 4
    test: only a few published ports are probed, whose workloads answer and never sleep
    testFile: agent/operations/connectivity/own_network_test.ts
  - name: MAX_KEPT_ALIVE
    file: runtime/network/tunnel/wireguard.ts
    value: 256
    test: two nodes are connected
    testFile: runtime/network/tunnel/tunnel_e2e_test.ts

The cluster:
  - name: MAX_STATES
    file: agent/cluster/state/core/limits.ts
    value: 16,384
    metric: hypercore_cluster_size
    test: "rule 8: states beyond the limits are rejected"
    testFile: agent/cluster/state/core/state_table_test.ts
  - name: MAX_FLOATING_ADDRESSES
    file: agent/network/entry/core/limits.ts
    value: 8
    test: a member's standings are limited, and it can name only addresses
    testFile: agent/network/entry/core/published_test.ts
  - name: MAX_STATE_WORKLOADS
    file: agent/cluster/state/core/limits.ts
    value: 4,096
    metric: hypercore_cluster_size
    test: "rule 8: states beyond the limits are rejected"
    testFile: agent/cluster/state/core/state_table_test.ts
  - name: MAX_STATE_BYTES
    file: agent/cluster/state/core/limits.ts
    value: 17 MiB
    metric: hypercore_cluster_size
    test: "rule 8: states beyond the limits are rejected"
    testFile: agent/cluster/state/core/state_table_test.ts
  - name: MAX_STATED_TOMBSTONES
    file: agent/cluster/state/core/limits.ts
    value: 4,096
    metric: hypercore_cluster_size
    test: tombstones in a state are limited in number and time
    testFile: agent/cluster/state/core/own_state_test.ts
  - name: MAX_TOMBSTONES
    file: agent/cluster/state/core/limits.ts
    value: 65,536
    metric: hypercore_cluster_size
    test: "rule 8: the number of tombstones is limited; the oldest are evicted"
    testFile: agent/cluster/state/core/tombstones_test.ts
  - name: MAX_WORKLOAD_BYTES
    file: agent/cluster/state/core/limits.ts
    value: 4 KiB
    metric: hypercore_cluster_size
    test: published states contain no secrets, and mark truncated requests
    testFile: agent/cluster/state/core/own_state_test.ts
  - name: HISTORY_VERSIONS
    file: agent/cluster/state/core/limits.ts
    value: 1,024
    metric: hypercore_states_fetched_total
    test: differences are limited by the history
    testFile: agent/cluster/state/core/own_state_test.ts
  - name: MAX_SHARED
    file: agent/cluster/state/core/limits.ts
    value: 4,096
    test: "rule 8: the number of shared objects is limited"
    testFile: agent/cluster/state/core/state_table_test.ts
  - name: MAX_DELTAS
    file: agent/cluster/state/core/limits.ts
    value: 8
    metric: hypercore_states_fetched_total
    test: large changes are split into packets or only announced
    testFile: agent/cluster/state/core/own_state_test.ts
  - name: MAX_FETCHES
    file: agent/cluster/state/core/limits.ts
    value: 16
    metric: hypercore_states_fetched_total
    test: "rule 8: concurrent fetches are limited and time out"
    testFile: agent/cluster/state/core/state_tracker_test.ts
  - name: MACHINE_PROBE_MS
    file: agent/cluster/state/core/limits.ts
    value: 2 s
    metric: hypercore_reschedules_total
    test: a machine is silent only if its kernel neither accepts nor refuses connections
    testFile: agent/cluster/state/machine_probe_test.ts
  - name: MAX_MACHINE_PROBES
    file: agent/cluster/state/core/limits.ts
    value: 256
    metric: hypercore_cluster_size
    test: "rule 8: the number of machines that are probed at a time is limited"
    testFile: agent/cluster/state/core/liveness/failure_detector_test.ts
  - name: MAX_WATCHED
    file: agent/cluster/state/core/limits.ts
    value: 64
    metric: hypercore_cluster_size
    test: "rule 8: a node that hears nobody watches more nodes, but gossips few doubts"
    testFile: agent/cluster/state/core/liveness/failure_detector_test.ts
  - name: MAX_DOUBTS
    file: agent/cluster/state/core/limits.ts
    value: 32
    test: "rule 8: a node that hears nobody watches more nodes, but gossips few doubts"
    testFile: agent/cluster/state/core/liveness/failure_detector_test.ts
  - name: MAX_QUIET_PROOFS
    file: agent/cluster/state/core/limits.ts
    value: 4
    test: "rule 8: a large cluster publishes few proofs at a time, the oldest first"
    testFile: agent/cluster/state/core/own_state_test.ts
  - name: MAX_TAKEOVERS
    file: agent/storage/mirrors/core/takeover_queue.ts
    value: 4
    test: a node takes over a few groups at once, dependencies first
    testFile: agent/storage/mirrors/core/takeover_queue_test.ts
  - name: MAX_STANDBY_MS
    file: agent/cluster/state/core/limits.ts
    value: 60 s
    test: the next candidate waits while the first makes progress, but not for ever
    testFile: agent/cluster/state/core/reschedule_test.ts
  - name: MAX_RESCHEDULES
    file: agent/cluster/state/core/limits.ts
    value: 4
    metric: hypercore_reschedules_total
    test: "rule 8: concurrent reschedulings are limited and time out"
    testFile: agent/cluster/state/core/reschedule_test.ts
  - name: MAX_WITNESSES
    file: agent/cluster/state/core/limits.ts
    value: 6
    metric: hypercore_peer_calls_total
    test: "rule 8: the number of concurrent witnesses is limited"
    testFile: agent/cluster/state/core/witnesses_test.ts
  - name: MAX_LOCKS
    file: agent/cluster/state/core/limits.ts
    value: 4,096
    metric: hypercore_peer_calls_total
    test: "rule 8: the number of locks is limited; the oldest is evicted"
    testFile: agent/cluster/state/locks_test.ts
  - name: MAX_ASKED
    file: agent/cluster/state/core/limits.ts
    value: 32
    metric: hypercore_spawn_duration_seconds
    test: "rule 6a: in a large cluster the best candidates are asked first"
    testFile: agent/scheduling/placement/offer_ranking_test.ts
  - name: MAX_REASONS
    file: agent/cluster/state/core/limits.ts
    value: 64
    metric: hypercore_api_calls_total
    test: "rule 6a: in a large cluster the best candidates are asked first"
    testFile: agent/scheduling/placement/offer_ranking_test.ts
  - name: MAX_SCHEDULES
    file: agent/scheduling/cron/schedule_service.ts
    value: 256
    metric: hypercore_api_calls_total
    test: "rule 8: the number of schedules is limited, and requests that cannot be scheduled are refused"
    testFile: agent/scheduling/cron/schedule_service_test.ts
  - name: MAX_SECRETS
    file: agent/cluster/secrets/secret_records.ts
    value: 1,024
    metric: hypercore_api_calls_total
    test: "rule 8: the number, names and sizes of secrets are limited"
    testFile: agent/cluster/secrets/mod_test.ts
  - name: MAX_SECRET_BYTES
    file: agent/cluster/secrets/secret_records.ts
    value: 512,000
    metric: hypercore_api_calls_total
    test: "rule 8: the number, names and sizes of secrets are limited"
    testFile: agent/cluster/secrets/mod_test.ts
  - name: MAX_SECRET_ENV_BYTES
    file: agent/cluster/secrets/workload_secrets.ts
    value: 130,560
    metric: hypercore_spawn_duration_seconds
    test: "rule 8: only text of limited size becomes an environment variable, and errors do not show it"
    testFile: agent/cluster/secrets/workload_secrets_test.ts
  - name: MAX_REGISTRIES
    file: agent/cluster/secrets/registry_logins.ts
    value: 256
    metric: hypercore_api_calls_total
    test: "rule 8: registry credentials are stored if the registry accepts them, and limited in number"
    testFile: agent/cluster/secrets/mod_test.ts
  - name: MAX_SECURED_DOMAINS
    file: agent/network/certificates/domain_routes.ts
    value: 4,096
    metric: hypercore_certificate_expiry_timestamp_seconds
    test: "rule 8: the number of domains with certificates is limited"
    testFile: agent/network/certificates/domain_routes_test.ts
  - name: MAX_ORDERS
    file: agent/network/certificates/certificate_orders.ts
    value: 4
    metric: hypercore_certificate_orders_total
    test: "rule 8: a node has a limited number of concurrent orders"
    testFile: agent/network/certificates/certificate_orders_test.ts
  - name: MAX_NONCE_ATTEMPTS
    file: agent/network/certificates/acme/acme_client.ts
    value: 8
    metric: hypercore_certificate_orders_total
    test: "rule 8: requests with rejected nonces and long responses are limited"
    testFile: agent/network/certificates/acme/acme_client_test.ts
  - name: MAX_RESPONSE_BYTES
    file: agent/network/certificates/acme/acme_client.ts
    value: 256 KiB
    metric: hypercore_certificate_orders_total
    test: "rule 8: requests with rejected nonces and long responses are limited"
    testFile: agent/network/certificates/acme/acme_client_test.ts
  - name: MAX_ENDED_RUNS
    file: agent/scheduling/cron/scheduler.ts
    value: 3
    test: "rule 8: the number of ended runs of a schedule is limited; the oldest are removed"
    testFile: agent/scheduling/cron/scheduler_test.ts
  - name: MAX_ELECTORS
    file: agent/scheduling/cron/electors.ts
    value: 8
    metric: hypercore_peer_calls_total
    test: of all members that ask at the same time one may start the run, if most electors vote
    testFile: agent/scheduling/cron/electors_test.ts
  - name: MAX_VOTES
    file: agent/scheduling/cron/electors.ts
    value: 1,024
    test: a member votes for one node per due time, also after a restart
    testFile: agent/scheduling/cron/schedules_test.ts
  - name: MAX_QUERIES_IN_WORK
    file: agent/scheduling/forwarding/query_answers.ts
    value: 64
    metric: hypercore_queries_dropped_total
    test: "rule 8: queries beyond the limit are dropped and counted"
    testFile: agent/scheduling/forwarding/query_answers_test.ts
  - name: MAX_ANSWER_BYTES
    file: agent/rpc/cluster_messages.ts
    value: 800 B
    test: a refusal is truncated to fit a response
    testFile: agent/rpc/cluster_messages_test.ts
  - name: MAX_BROADCASTING_NODES
    file: agent/cluster/state/core/original_states.ts
    value: 1,024
    metric: hypercore_cluster_size
    test: "rule 8: broadcasts are limited in nodes, fragments and workloads"
    testFile: agent/cluster/state/core/original_states_test.ts
  - name: MAX_BROADCASTS_PER_NODE
    file: agent/cluster/state/core/original_states.ts
    value: 2
    metric: hypercore_cluster_size
    test: incomplete broadcasts expire and are replaced by newer ones
    testFile: agent/cluster/state/core/original_states_test.ts
  - name: MAX_CONCURRENT_QUERIES
    file: agent/trust/proof/query.ts
    value: 8
    metric: ibrl_proof_verifications_total
    test: verification queries beyond the limit return UNKNOWN
    testFile: agent/trust/proof/query_test.ts
  - name: MAX_ATTESTATION_BYTES
    file: agent/trust/beacon/attestation.ts
    value: 1 KiB
    metric: ibrl_beacon_attestations_total
    test: an attestation with any flipped bit is refused
    testFile: agent/trust/beacon/attestation_test.ts
  - name: MAX_ROTATIONS
    file: agent/trust/beacon/identity.ts
    value: 64
    metric: hypercore_states_refused_total
    test: rotations cannot be dropped, reordered, copied or exceed the limit
    testFile: agent/trust/beacon/identity_test.ts
  - name: MAX_ENROLLED
    file: agent/cluster/members/enrollers.ts
    value: 16,384
    test: "rule 8: the number of members with known enrollers is limited"
    testFile: agent/cluster/members/enrollers_test.ts
  - name: MAX_PINNED_PEERS
    file: agent/trust/beacon/identity_pins.ts
    value: 16,384
    test: a full pin table evicts the least recently seen peer without rotations
    testFile: agent/trust/beacon/identity_pins_test.ts
  - name: MAX_JUDGED
    file: agent/trust/beacon/reputation.ts
    value: 16,384
    test: the number of rated nodes is bounded
    testFile: agent/trust/beacon/reputation_test.ts
  - name: MAX_MEASURED_PEERS
    file: agent/trust/beacon/line_quality.ts
    value: 16,384
    test: measured peers are bounded, the least recently probed is evicted
    testFile: agent/trust/beacon/line_quality_test.ts
  - name: MAX_REGISTRY_ANSWER_BYTES
    file: agent/trust/beacon/registry.ts
    value: 64 KiB
    metric: ibrl_beacon_connected
    test: a TCP registry accepts with a line of JSON, any other response is a failure
    testFile: agent/trust/beacon/registry_test.ts
  - name: MAX_POLICY_BYTES
    file: agent/trust/policy/policy.ts
    value: 256 KiB
    metric: hypercore_policy_reloads_total
    test: a policy file above the size limit is refused
    testFile: agent/trust/policy/store_test.ts
  - name: MAX_CACHED_POLICIES
    file: agent/trust/policy/policy.ts
    value: 64
    test: the policy cache is bounded
    testFile: agent/trust/policy/store_test.ts
  - name: MAX_CANDIDATES
    file: agent/trust/policy/policy.ts
    value: 10,000
    metric: ibrl_policy_evaluations_total
    test: more nodes than the limit are an error
    testFile: agent/trust/policy/score_test.ts

Records:
  - name: MERGE_FACTOR
    file: agent/cluster/records/core/limits.ts
    value: 2
    metric: hypercore_records_refused_total
    test: "rule 8: the number of records is limited; those of other members may exceed it"
    testFile: agent/cluster/records/core/batch_test.ts
  - name: EARLIER_MAX_RECORDS
    file: agent/cluster/records/core/limits.ts
    value: 16,384
    metric: hypercore_records
    test: "rule 8: beside a member of 0.1.0 its limits apply, with a reserve for secrets"
    testFile: agent/cluster/records/core/batch_test.ts
  - name: EARLIER_MAX_BYTES
    file: agent/cluster/records/core/limits.ts
    value: 32 MiB
    metric: hypercore_record_bytes
    test: "rule 8: beside a member of 0.1.0 its limits apply, with a reserve for secrets"
    testFile: agent/cluster/records/core/batch_test.ts
  - name: MAX_VALUE_BYTES
    file: agent/cluster/records/core/limits.ts
    value: 512 KiB
    metric: hypercore_records_refused_total
    test: "rule 8: invalid keys and large values are refused"
    testFile: agent/cluster/records/records_test.ts
  - name: MAX_KEY_LENGTH
    file: agent/cluster/records/core/limits.ts
    value: 256
    metric: hypercore_records_refused_total
    test: "rule 8: invalid keys and large values are refused"
    testFile: agent/cluster/records/records_test.ts
  - name: MAX_HISTORY
    file: agent/cluster/records/core/limits.ts
    value: 256
    metric: hypercore_record_history
    test: "rule 8: the history is limited in revisions and bytes; the oldest are evicted"
    testFile: agent/cluster/records/core/batch_test.ts
  - name: MAX_HISTORY_BYTES
    file: agent/cluster/records/core/limits.ts
    value: 8 MiB
    metric: hypercore_record_history
    test: "rule 8: the history is limited in revisions and bytes; the oldest are evicted"
    testFile: agent/cluster/records/core/batch_test.ts
  - name: MAX_ANCESTORS
    file: agent/cluster/records/core/limits.ts
    value: 8
    test: a record names its earlier writers, so that missed revisions are no conflict
    testFile: agent/cluster/records/core/batch_test.ts
  - name: MAX_COUNTER_STEP
    file: agent/cluster/records/core/limits.ts
    value: 4,294,967,296
    metric: hypercore_records_refused_total
    test: "rule 8: a record with an implausible counter is refused"
    testFile: agent/cluster/records/core/batch_test.ts
  - name: MAX_PULLS
    file: agent/cluster/records/core/limits.ts
    value: 4
    metric: hypercore_record_pulls_total
    test: records are fetched from one member at a time, others are asked only if it is slow
    testFile: agent/cluster/records/core/sync_plan_test.ts
  - name: MAX_FORMER_DIGESTS
    file: agent/cluster/records/core/limits.ts
    value: 1,024
    test: "rule 8: the number of remembered former digests is limited"
    testFile: agent/cluster/records/core/sync_plan_test.ts
  - name: MAX_DIFFERING
    file: agent/cluster/records/core/limits.ts
    value: 4,096
    metric: hypercore_record_members_differing
    test: "rule 8: the number of remembered differing members is limited"
    testFile: agent/cluster/records/core/sync_plan_test.ts

Applications:
  - name: MAX_APPLICATIONS
    file: agent/scheduling/apps/core/limits.ts
    value: 1,024
    metric: hypercore_records
    test: "rule 8: the number of applications is limited"
    testFile: agent/scheduling/apps/apps_test.ts
  - name: MAX_PACKING_TRIES
    file: agent/scheduling/apps/core/packing.ts
    value: 5,000
    test: the search for room goes back on choices, and gives up on hopeless cases
    testFile: agent/scheduling/apps/core/room_plan_test.ts
  - name: MAX_SERVICES
    file: agent/scheduling/apps/core/limits.ts
    value: 128
    test: "rule 8: the services, replicas and contents of an application are limited"
    testFile: agent/scheduling/apps/apps_test.ts
  - name: MAX_APP_REPLICAS
    file: agent/scheduling/apps/core/limits.ts
    value: 1,024
    test: "rule 8: the services, replicas and contents of an application are limited"
    testFile: agent/scheduling/apps/apps_test.ts
  - name: MAX_CONTENTS
    file: agent/scheduling/apps/core/limits.ts
    value: 256
    test: "rule 8: the services, replicas and contents of an application are limited"
    testFile: agent/scheduling/apps/apps_test.ts
  - name: MAX_SUMMARY_BYTES
    file: cli/commands/apps/folders/edit_plan.ts
    value: 131072
    metric: hypercore_records
    test: edits of a folder reach its volume, and destroy nothing unasked
    testFile: tests/cluster/edited_folders_test.ts
  - name: MAX_ALERT_LINES
    file: agent/operations/alerts/webhook.ts
    value: 8
    test: the text of a message is bounded and has no markup
    testFile: agent/operations/alerts/alerts_test.ts
  - name: MAX_REVISIONS
    file: agent/scheduling/apps/core/limits.ts
    value: 10
    metric: hypercore_records
    test: "rule 8: the newest revisions of an application are kept, with their contents"
    testFile: agent/scheduling/apps/apps_test.ts
  - name: MAX_FOLDERS
    file: agent/spec/folder_volumes.ts
    value: 1,024
    test: an application has a limited number of folders
    testFile: agent/scheduling/apps/app_folders_test.ts
  - name: MAX_FORMER_USES
    file: agent/scheduling/placement/folder_records.ts
    value: 1,024
    metric: hypercore_records
    test: "rule 8: the records of folders whose owners are gone are limited"
    testFile: agent/scheduling/placement/folder_choice_test.ts

Gossip:
  - name: MAX_SERVED_STREAMS
    file: gossip/net/driver.ts
    value: 191
    metric: hypercore_gossip_streams_refused_total
    test: "rule 8: at the limit the oldest idle stream of the busiest address is evicted"
    testFile: gossip/net/driver_test.ts
  - name: MAX_RECEIVING_BYTES
    file: gossip/net/driver.ts
    value: 128 MiB
    metric: hypercore_gossip_streams_refused_total
    test: a stream that exceeds the shared memory budget is closed and counted
    testFile: gossip/net/driver_test.ts
  - name: MAX_SEND_QUEUE
    file: gossip/net/socket_transport.ts
    value: 8,192
    metric: hypercore_gossip_packets_lost_total
    test: "rule 8: packets beyond the send queue are dropped and counted"
    testFile: gossip/net/socket_test.ts
  - name: MAX_KNOWN_SOURCES
    file: gossip/net/socket_transport.ts
    value: 8,192
    test: "rule 8: the cache of packet senders is bounded and never mixes them up"
    testFile: gossip/net/socket_test.ts
  - name: frameBytes
    file: gossip/codec/limits.ts
    value: 20 MiB
    metric: hypercore_gossip_streams_failed_total
    test: input beyond each decoder limit is a decode error without an allocation
    testFile: gossip/codec/properties_test.ts
  - name: decompressedPacketBytes
    file: gossip/codec/limits.ts
    value: 256 KiB
    metric: hypercore_gossip_packets_bad_total
    test: nested compressed messages share one size limit
    testFile: tests/fuzz/gossip_test.ts
  - name: nesting
    file: gossip/codec/limits.ts
    value: 4
    metric: hypercore_gossip_packets_bad_total
    test: input beyond each decoder limit is a decode error without an allocation
    testFile: gossip/codec/properties_test.ts
  - name: streamBytes
    file: gossip/codec/limits.ts
    value: 40 MiB
    metric: hypercore_gossip_streams_failed_total
    test: damaged gossip messages cause only typed errors and bounded allocation
    testFile: tests/fuzz/gossip_test.ts
  - name: nameBytes
    file: gossip/codec/limits.ts
    value: 1 KiB
    metric: hypercore_gossip_packets_bad_total
    test: input beyond each decoder limit is a decode error without an allocation
    testFile: gossip/codec/properties_test.ts
  - name: metaBytes
    file: gossip/codec/limits.ts
    value: 512 B
    metric: hypercore_gossip_packets_bad_total
    test: a flood of fake members stops at the limit and evicts no alive member
    testFile: gossip/hostile_test.ts
  - name: MAX_NODES
    file: gossip/memberlist/merge_rules.ts
    value: 65,536
    metric: hypercore_gossip_requests_over_limit_total
    test: "rule 8: nodes beyond the limit are ignored and counted"
    testFile: gossip/limits_test.ts
  - name: MAX_BROADCASTS
    file: gossip/memberlist/gossip.ts
    value: 1,024
    metric: hypercore_gossip_broadcasts_dropped_total
    test: the membership broadcast queue is bounded
    testFile: gossip/serf/reconnector_test.ts
  - name: maxQueueDepth
    file: gossip/serf/config.ts
    value: 4,096
    metric: hypercore_gossip_messages_dropped_total
    test: "rule 8: a full event queue drops the most transmitted events and counts them"
    testFile: gossip/limits_test.ts
  - name: MAX_PENDING
    file: gossip/memberlist/prober.ts
    value: 4,096
    metric: hypercore_gossip_requests_over_limit_total
    test: "rule 8: relayed pings beyond the limit are dropped and counted"
    testFile: gossip/limits_test.ts
  - name: MAX_CHECKS
    file: gossip/memberlist/prober.ts
    value: 64
    metric: hypercore_gossip_requests_over_limit_total
    test: "rule 8: address verifications beyond the limit are skipped and counted"
    testFile: gossip/limits_test.ts
  - name: MAX_DIALS
    file: gossip/memberlist/streams.ts
    value: 128
    metric: hypercore_gossip_requests_over_limit_total
    test: "rule 8: outgoing streams beyond the limit fail immediately and are counted"
    testFile: gossip/limits_test.ts
  - name: MAX_INTENTS
    file: gossip/serf/members.ts
    value: 8,192
    test: "rule 8: stored intents about unknown members are bounded, the newest stay"
    testFile: gossip/limits_test.ts
  - name: MAX_EVENTS_PER_TIME
    file: gossip/serf/user_events.ts
    value: 256
    test: thousands of events of one Lamport time are delivered once each
    testFile: gossip/serf/user_events_test.ts
  - name: MAX_EVENT_DIGESTS
    file: gossip/serf/user_events.ts
    value: 16,384
    metric: hypercore_gossip_messages_over_limit_total
    test: "rule 8: events of one Lamport time beyond the limit are dropped and counted"
    testFile: gossip/limits_test.ts
  - name: MAX_QUERIES_PER_TIME
    file: gossip/serf/query_log.ts
    value: 256
    metric: hypercore_gossip_messages_over_limit_total
    test: "rule 8: unanswered queries beyond the limits are dropped and counted"
    testFile: gossip/limits_test.ts
  - name: MAX_EXPRESSION_SIZE
    file: gossip/regexp.ts
    value: 4,000
    test: expressions with large programs are refused before they are compiled
    testFile: gossip/regexp_test.ts
  - name: MAX_UNANSWERED
    file: gossip/serf/queries.ts
    value: 4,096
    metric: hypercore_gossip_messages_over_limit_total
    test: "rule 8: unanswered queries beyond the limits are dropped and counted"
    testFile: gossip/limits_test.ts
  - name: MAX_OPEN_QUERIES
    file: gossip/serf/queries.ts
    value: 1,024
    metric: hypercore_gossip_messages_over_limit_total
    test: "rule 8: open local queries beyond the limit are refused and counted"
    testFile: gossip/limits_test.ts
  - name: MAX_SUBJECTS
    file: gossip/serf/event_subjects.ts
    value: 16,384
    test: the number of remembered subjects is bounded
    testFile: gossip/serf/event_subjects_test.ts
  - name: MAX_LEAP
    file: gossip/serf/lamport.ts
    value: 1,048,576
    metric: hypercore_gossip_times_refused_total
    test: a Lamport clock bounds the steps that messages and states can cause
    testFile: gossip/hostile_test.ts
  - name: MAX_ADDRESSES
    file: gossip/net/resolve.ts
    value: 16
    test: a host name resolves to sixteen addresses at most
    testFile: gossip/net/resolve_test.ts
  - name: MAX_SNAPSHOT_BYTES
    file: gossip/serf/snapshot.ts
    value: 64 MiB
    test: a snapshot above the size limit is refused
    testFile: gossip/net/snapshot_file_test.ts

Compose files:
  - name: MAX_FILE_BYTES
    file: cli/compose/limits.ts
    value: 256 KiB
    test: files that are too large, too deep, or no YAML are refused
    testFile: cli/compose/bounds_test.ts
  - name: MAX_VALUES
    file: cli/compose/limits.ts
    value: 50,000
    test: aliases cannot make a Compose file larger than the limit
    testFile: cli/compose/bounds_test.ts
  - name: MAX_DEPTH
    file: cli/compose/limits.ts
    value: 64
    test: aliases cannot make a Compose file larger than the limit
    testFile: cli/compose/bounds_test.ts
  - name: MAX_EXPANDED_LENGTH
    file: cli/compose/limits.ts
    value: 8 MiB
    test: variables cannot make Compose files larger than the limit
    testFile: cli/compose/bounds_test.ts
  - name: MAX_FILES
    file: cli/compose/limits.ts
    value: 100
    test: the number of files and services is limited
    testFile: cli/compose/bounds_test.ts
  - name: MAX_EXTENSIONS
    file: cli/compose/limits.ts
    value: 32
    test: the number of files and services is limited
    testFile: cli/compose/bounds_test.ts
  - name: MAX_CONTENT_BYTES
    file: cli/compose/limits.ts
    value: 508 KiB
    test: a folder that is too large to be sent becomes a volume
    testFile: cli/compose/bounds_test.ts
  - name: MAX_CONTENT_FILES
    file: cli/compose/limits.ts
    value: 1,000
    test: a folder that is too large to be sent becomes a volume
    testFile: cli/compose/bounds_test.ts
  - name: MAX_CONTENTS_BYTES
    file: cli/compose/limits.ts
    value: 3 MiB
    test: a folder that is too large to be sent becomes a volume
    testFile: cli/compose/bounds_test.ts
