# The register of the cluster's rules, by subject. rules_test.ts checks that each test exists.
#
#   rule:   the number of a rule of docs/development/rules.md, or the sentence of a rule without a number
#   tests:  the tests that show it, each by its name and file

Numbered rules:
  - rule: 1a
    tests:
      - name: "rule 1a: labels restore any workload"
        file: agent/workloads/core_test.ts
  - rule: 1b
    tests:
      - name: "rule 1b: the next agent adopts, restarts and cleans up"
        file: agent/workloads/manager_test.ts
  - rule: 1c
    tests:
      - name: "rule 1c: content with another hash is accepted only from its owner"
        file: agent/cluster/state/core/state_table_test.ts
  - rule: 2a
    tests:
      - name: "rule 2a: a new incarnation replaces the known state"
        file: agent/cluster/state/core/state_table_test.ts
      - name: "rule 2a: the first version of a state is whole, later ones are differences"
        file: agent/cluster/state/core/own_state_test.ts
  - rule: 2b
    tests:
      - name: "rule 2b: a change is announced immediately, and one heartbeat follows it"
        file: agent/cluster/state/core/announcer_test.ts
      - name: "rule 2b: a change reaches every other node immediately"
        file: agent/cluster/state/core/cluster_core_test.ts
  - rule: 2c
    tests:
      - name: "rule 2c: missed versions are detected by the next heartbeat and fetched"
        file: agent/cluster/state/core/cluster_core_test.ts
      - name: "rule 2c: a gap in the differences is repaired by a fetch within a second"
        file: agent/cluster/state/core/cluster_core_test.ts
      - name: "rule 2c: a node finds a change that it has missed by comparing summaries"
        file: agent/cluster/state/core/liveness/failure_detector_test.ts
  - rule: 2d
    tests:
      - name: "rule 2d: a joining node fetches all states from one member"
        file: agent/cluster/state/core/cluster_core_test.ts
  - rule: 2e
    tests:
      - name: "rule 2e: no node of an idle cluster counts as silent"
        file: agent/cluster/state/core/cluster_core_test.ts
      - name: "rule 2e: setting the clock makes no node look silent"
        file: agent/cluster/state/core/core_repair_test.ts
      - name: "rule 2e: neither a broken link to a watcher nor lost packets make a node stale"
        file: tests/sim/watchers_test.ts
  - rule: 2f
    tests:
      - name: "rule 2f: a silent node is queried, then marked stale and not routed to"
        file: agent/cluster/state/core/cluster_core_test.ts
      - name: "rule 2f: an unresponsive node is marked stale soon after three heartbeats"
        file: agent/cluster/state/core/cluster_core_test.ts
      - name: "rule 2f: a node whose machine is silent is stale after one late heartbeat"
        file: agent/cluster/state/core/cluster_core_test.ts
      - name: "rule 2f: a stall or crash of an agent for ten seconds causes no rescheduling"
        file: tests/sim/failure_detection_test.ts
      - name: "rule 2f: no node becomes stale by a doubt alone"
        file: agent/cluster/state/core/liveness/failure_detector_test.ts
      - name: "rule 2f: a dead machine among 60 is detected as soon as among three"
        file: tests/sim/watchers_test.ts
      - name: "rule 2f: the death of a third is detected, also of nodes with all their watchers"
        file: tests/sim/watchers_test.ts
  - rule: 3a
    tests:
      - name: "rule 3a: an exited container restarts with its id and backoff"
        file: agent/workloads/manager_test.ts
  - rule: 3b
    tests:
      - name: "rule 3b: the first candidate starts a lost workload with the next generation"
        file: agent/cluster/state/core/reschedule_test.ts
  - rule: 3c
    tests:
      - name: "rule 3c: instances rank by generation, then running ones, then the lowest node id"
        file: agent/cluster/state/core/instances_test.ts
      - name: "rule 3c: an instance that ran or was started with a majority beats all others"
        file: agent/cluster/state/core/instances_test.ts
      - name: "rule 3c: instances of isolated nodes never win against those with a majority"
        file: tests/sim/partition_test.ts
      - name: "rule 3c: without a majority on any side, a quorum prevents reschedules"
        file: tests/sim/partition_test.ts
      - name: "rule 3c: a restarted node's instances lose against their replacements"
        file: tests/sim/partition_test.ts
      - name: "rule 3c: replacements stay if all agents start again, and theirs comes late"
        file: tests/sim/partition_test.ts
      - name: "rule 3c: of two equal instances exactly one node ends its own"
        file: agent/cluster/state/core/instances_test.ts
  - rule: 3d
    tests:
      - name: "rule 3d: after a partition the losing instance ends once the winner is running"
        file: agent/cluster/state/core/cluster_core_test.ts
  - rule: 3e
    tests:
      - name: "rule 3e: a node that missed a stop ends its instance"
        file: agent/cluster/state/core/cluster_core_test.ts
      - name: "rule 3e: a stopped workload stays stopped when its node returns"
        file: agent/cluster/state/core/core_repair_test.ts
      - name: "rule 3e: a tombstone outlives its node and reaches nodes that were absent"
        file: agent/cluster/state/core/core_repair_test.ts
      - name: a stopped workload stays stopped when its node returns after days
        file: agent/cluster/state/core/core_repair_test.ts
      - name: "rule 3e: a tombstone applies to every generation"
        file: agent/cluster/state/core/core_repair_test.ts
  - rule: 4a
    tests:
      - name: "rule 4a: a failed node's workload is rescheduled by exactly one node"
        file: agent/cluster/state/core/cluster_core_test.ts
  - rule: 4b
    tests:
      - name: "rule 4b: the first three candidates take over one after the other"
        file: agent/cluster/state/core/reschedule_test.ts
  - rule: 4c
    tests:
      - name: "rule 4c: by default only replicas are rescheduled, and only with a majority"
        file: agent/cluster/state/core/cluster_core_test.ts
  - rule: 4d
    tests:
      - name: "rule 4d: a minority never reschedules"
        file: agent/cluster/state/core/core_repair_test.ts
      - name: "rule 4d: one node of a majority reschedules once most members were heard"
        file: agent/cluster/state/core/core_repair_test.ts
      - name: "rule 4d: a side that regains a majority waits for other returning members"
        file: agent/cluster/state/core/core_repair_test.ts
      - name: "rule 4d: a node that is cut off replaces nothing that runs elsewhere"
        file: tests/sim/partition_test.ts
      - name: "rule 4d: one-way and flapping cuts of a node do not affect workloads elsewhere"
        file: tests/sim/partition_test.ts
      - name: "rule 4d: a node that returned in time is not replaced"
        file: agent/cluster/state/core/core_repair_test.ts
      - name: "rule 4d: a witness confirms a failure by its answer, never by an error"
        file: agent/cluster/state/state_fetcher_test.ts
  - rule: 4e
    tests:
      - name: "rule 4e: a workload with secrets is rescheduled with its stored request"
        file: agent/cluster/state/core/failover_test.ts
      - name: "rule 4e: a replica without volumes is rescheduled from its revision"
        file: agent/cluster/state/core/failover_test.ts
      - name: "rule 4e: a replica whose request is not stored yet gets that of its revision"
        file: agent/cluster/state/core/failover_test.ts
  - rule: 4f
    tests:
      - name: "rule 4f: after an outage of all nodes, those that return replace the others"
        file: agent/cluster/state/core/failover_test.ts
      - name: "rule 4f: after an outage the time until a restore begins with the majority"
        file: agent/cluster/state/core/failover_test.ts
      - name: "rule 4f: nodes that start in a minority of all members replace nothing"
        file: agent/cluster/state/core/failover_test.ts
      - name: "rule 4f: the workloads of a revoked node are rescheduled"
        file: agent/cluster/state/core/failover_test.ts
      - name: "rule 4f: a workload returns after an outage of all nodes, and after a revocation"
        file: tests/cluster/failover_test.ts
  - rule: 5a
    tests:
      - name: "rule 5a: after an immediate restart, others back off from 1 s to 1 min"
        file: agent/workloads/core_test.ts
  - rule: 5b
    tests:
      - name: "rule 5b: a workload in backoff keeps its last exit code when its agent restarts"
        file: agent/workloads/manager_test.ts
      - name: "rule 5b: workload events are derived from states"
        file: agent/cluster/state/core/workload_change_test.ts
  - rule: 5c
    tests:
      - name: "rule 5c: the restart policy depends on exit code and consecutive failures"
        file: agent/workloads/completion_test.ts
      - name: "rule 5c: neither the next agent nor a reboot restarts a completed workload"
        file: agent/workloads/completion_test.ts
      - name: "rule 5c: completed workloads and those without restarts or with data are not rescheduled"
        file: agent/cluster/state/core/cluster_core_test.ts
      - name: "rule 5c: a workload with a backup is rescheduled only after the chosen time"
        file: agent/cluster/state/core/cluster_core_test.ts
  - rule: 6a
    tests:
      - name: "rule 6a: offers are requested by one query without secrets"
        file: agent/scheduling/placement/offers_test.ts
      - name: "rule 6a: in a large cluster the best candidates are asked first"
        file: agent/scheduling/placement/offer_ranking_test.ts
  - rule: 6b
    tests:
      - name: "rule 6b: admission never allocates more than the capacity"
        file: agent/workloads/core_test.ts
      - name: "rule 6b: admission limits the open host ports of a node"
        file: agent/workloads/core_test.ts
  - rule: 6c
    tests:
      - name: "rule 6c: a policy excludes and ranks nodes"
        file: agent/scheduling/placement/offer_ranking_test.ts
      - name: "rule 6c: nearly equal offers are ranked by image, workloads and response time"
        file: agent/scheduling/placement/offer_ranking_test.ts
  - rule: 6d
    tests:
      - name: "rule 6d: concurrent spawns never exceed the node's capacity"
        file: agent/workloads/manager_test.ts
      - name: "rule 6d: after a refusal the next best node is tried"
        file: agent/scheduling/placement/offer_ranking_test.ts
  - rule: 6e
    tests:
      - name: "rule 6e: the error lists refusals and unresponsive nodes"
        file: agent/scheduling/placement/offer_ranking_test.ts
  - rule: 6f
    tests:
      - name: "rule 6f: a key has at most one lock until it is released or expires"
        file: agent/cluster/state/locks_test.ts
      - name: "rule 6f: concurrent operations through different nodes are serialized"
        file: tests/cluster/races_test.ts
  - rule: 6g
    tests:
      - name: "rule 6g: the oldest of several workloads keeps their name"
        file: agent/cluster/state/core/names_test.ts
  - rule: 7a
    tests:
      - name: "rule 7a: requests from other nodes are served from local containers by id only"
        file: agent/proxy/routing/route_table_test.ts
      - name: "rule 7a: the local instance comes first, others are fallbacks by rank"
        file: agent/cluster/state/core/route_plan_test.ts
  - rule: 7b
    tests:
      - name: "rule 7b: only running instances on live nodes are routed to"
        file: agent/cluster/state/core/route_plan_test.ts
      - name: only serving replicas receive requests as long as one of them is healthy
        file: agent/cluster/state/core/service_plan_test.ts
      - name: an update under load fails no request, and each node switches to the new replicas at once
        file: tests/cluster/services_test.ts
      - name: a workload that does not run is an outage until it is stopped
        file: agent/cluster/state/core/route_plan_test.ts
  - rule: 7c
    tests:
      - name: "rule 7c: a stop withdraws the route before it stops the container"
        file: agent/workloads/manager_test.ts
  - rule: 8
    tests:
      - name: "rule 8: states beyond the limits are rejected"
        file: agent/cluster/state/core/state_table_test.ts
      - name: "rule 8: broadcasts are limited in nodes, fragments and workloads"
        file: agent/cluster/state/core/original_states_test.ts
      - name: "rule 8: the number of tombstones is limited; the oldest are evicted"
        file: agent/cluster/state/core/tombstones_test.ts
      - name: "rule 8: concurrent starts are limited, and others are queued"
        file: agent/workloads/manager_test.ts
      - name: "rule 8: queries beyond the limit are dropped and counted"
        file: agent/scheduling/forwarding/query_answers_test.ts
      - name: "rule 8: idle connections from a node's own address are evicted"
        file: agent/cluster/peer/port_test.ts
      - name: "rule 8: readers of events are limited, slow ones disconnected"
        file: runtime/lib/channel_test.ts
      - name: "rule 8: a node joins although idle streams from its own address are at the limit"
        file: gossip/net/socket_test.ts
      - name: "rule 8: unauthenticated hop connections are limited in number and time"
        file: agent/proxy/io/closer_test.ts
      - name: "rule 8: the number of addresses per join is limited"
        file: agent/operations/admin/admin_service_test.ts
      - name: "rule 8: the duration of a query is limited"
        file: agent/operations/admin/admin_service_test.ts
      - name: "rule 8: the register of bounds matches code, metrics and tests"
        file: tests/limits_test.ts
  - rule: 9a
    tests:
      - name: "rule 9a: states are exchanged with Go nodes by fragments"
        file: agent/cluster/state/core/core_repair_test.ts
      - name: "rule 9a: Go nodes and ours spawn and stop by query and exchange states"
        file: tests/interop/go_node_test.ts
      - name: "rule 9a: a Go node's workload is served by our nodes too"
        file: tests/interop/go_node_test.ts
      - name: "rule 9a: a stock serf agent controls our nodes by query and gets no workloads"
        file: tests/interop/serf_query_e2e_test.ts
  - rule: 9b
    tests:
      - name: "rule 9b: requests too long for a query are sent to Hypercore nodes by calls"
        file: agent/scheduling/placement/offers_test.ts
  - rule: 9c
    tests:
      - name: "rule 9c: gossip of nodes that are not enrolled has no effect unless allowed"
        file: tests/cluster/gossip_key_test.ts

Applications:
  - rule: A service keeps its replicas if it does not change, also in a rollback.
    tests:
      - name: a rollback keeps healthy replicas of unchanged services
        file: agent/scheduling/apps/core/rollout_test.ts
  - rule: A replica starts on a node with the fewest others of its service, also concurrently with them.
    tests:
      - name: replicas are spread evenly over the nodes, whoever starts them
        file: tests/cluster/spread_test.ts
  - rule: Workloads that start at the same time are spread, and so are the mirrors of their volumes.
    tests:
      - name: services that start together are spread, although one node has their images
        file: tests/cluster/spread_test.ts
      - name: workloads that many nodes place at once are spread, with few refusals
        file: tests/sim/placement_test.ts
  - rule: A machine that shuts down first moves the replicas that can run elsewhere.
    tests:
      - name: machines that shut down hand over their replicas while another one stays
        file: tests/cluster/shutdown_test.ts
  - rule: New replicas start next to the old ones, which stop after all nodes know the new ones.
    tests:
      - name: new replicas start next to the old ones, which stop after the switch
        file: agent/scheduling/apps/core/rollout_test.ts
  - rule: If a new replica fails, only new ones stop.
    tests:
      - name: a failed rollout stops only the new replicas
        file: agent/scheduling/apps/core/rollout_test.ts
  - rule: New services with volumes that work run on after a failure, for the next revision.
    tests:
      - name: a new database outlives the failure of another service, for the next rollout
        file: agent/scheduling/apps/core/rollout_test.ts
  - rule: A replica with volumes stops before its successor starts, and returns if that fails.
    tests:
      - name: a replica with volumes stops before its successor starts, and returns if that fails
        file: agent/scheduling/apps/core/rollout_test.ts
  - rule: Services start after those that they depend on; a job that has completed never runs again.
    tests:
      - name: a job runs once, and services wait for its completion
        file: agent/scheduling/apps/core/rollout_test.ts
  - rule: A stopped replica starts only on request, also if its node is lost.
    tests:
      - name: a stopped replica is not started when its node is gone
        file: agent/scheduling/apps/core/rollout_test.ts
      - name: a stopped workload frees its memory, and stays stopped under the next agent
        file: agent/workloads/interruptions_test.ts
  - rule: A rollout survives the loss of its controller and of any other node.
    tests:
      - name: a successor finishes the rollout of a controller that dies
        file: agent/scheduling/apps/core/rollout_test.ts
      - name: a rollout continues on other nodes if that of a new replica is lost
        file: agent/scheduling/apps/core/rollout_test.ts
  - rule: Only the rescheduler replaces a replica of a failed node, also during a rollout.
    tests:
      - name: the rescheduler alone replaces a new replica whose node fails during the rollout
        file: tests/sim/apps_test.ts
      - name: a rollout fails if a new replica of an unreachable node is not rescheduled
        file: agent/scheduling/apps/core/rollout_test.ts
  - rule: The latest revision wins, also during a rollout and while replicas fail.
    tests:
      - name: a new revision replaces one that is being rolled out
        file: agent/scheduling/apps/core/rollout_test.ts
      - name: an application is updated while one of its replicas fails again and again
        file: agent/scheduling/apps/core/rollout_test.ts
  - rule: A global service has one replica on each schedulable node that meets its constraints, and is never rescheduled.
    tests:
      - name: a global service follows a join at once, and an outage after a minute
        file: agent/scheduling/apps/core/global_services_test.ts
  - rule: A replica runs on the node of the one whose network it joins.
    tests:
      - name: replicas run on each node, or beside the one whose network they join
        file: tests/cluster/node_agents_test.ts
  - rule: A replica that no node has is started again.
    tests:
      - name: a replica that no node has is started again
        file: agent/scheduling/apps/core/rollout_test.ts
  - rule: Without a majority, a controller changes only what was deployed there.
    tests:
      - name: a controller without a majority changes only what was deployed there
        file: agent/scheduling/apps/core/rollout_test.ts
  - rule: Any node deploys, changes and removes any application.
    tests:
      - name: an application is deployed, updated and removed through any node
        file: tests/cluster/apps_test.ts
  - rule: After a partition one revision runs everywhere; the other is in the history as lost.
    tests:
      - name: of two revisions deployed on both sides of a partition, one runs everywhere
        file: tests/cluster/apps_test.ts
  - rule: A service that writes to a folder of its node stays there, and stops before its successor starts.
    tests:
      - name: a writable folder has one writer at a time, which stays on its node
        file: tests/cluster/folders_test.ts
  - rule: A removal never deletes a folder of the project, and reports each volume.
    tests:
      - name: a removal reports all volumes, and keeps those that Docker Compose keeps
        file: tests/cluster/folders_test.ts
  - rule: After any faults exactly the replicas of one revision run, a volume or folder never has two users, and a folder's user never changes its node.
    tests:
      - name: simulated applications converge to one revision after any faults
        file: tests/sim/apps_test.ts

Volumes:
  - rule: Only the copy of the newest epoch is mounted. Any other is set aside.
    tests:
      - name: an outdated copy is never mounted, and is set aside after its workloads have stopped
        file: agent/storage/volumes/one_history_test.ts
  - rule: An instance ends only after the routes and the other instance are confirmed.
    tests:
      - name: a simulated move leaves one instance, to which reachable nodes always have a route
        file: tests/sim/move_test.ts
  - rule: An interrupted move needs no operator.
    tests:
      - name: after an interrupted move, a workload starts where its mirrored volume is
        file: tests/cluster/interrupted_moves_test.ts
  - rule: Catch-ups take turns by what they have left.
    tests:
      - name: the shortest catch-up goes first, and no long one starves
        file: tests/sim/catch_up_test.ts
  - rule: Moves, failovers and giving up exclude each other.
    tests:
      - name: of concurrent failovers one succeeds, and the other leaves nothing
        file: agent/storage/volumes/one_history_test.ts
      - name: a released copy is mounted only after its move can no longer complete
        file: agent/storage/volumes/one_history_test.ts
  - rule: A failover is undone only if no process has started with the restored copy.
    tests:
      - name: a restored copy that any workload has used is not given back
        file: agent/storage/volumes/one_history_test.ts
  - rule: The backups of a volume are on another node when its move ends, and soon after a restore.
    tests:
      - name: a volume that moves to the node with its backups is backed up to another one
        file: tests/cluster/backups_test.ts
  - rule: A volume is backed up again when a node with its backups is revoked.
    tests:
      - name: a backup is due at once if a node with backups is revoked
        file: agent/storage/backups/backup_run_test.ts
  - rule: A clean shutdown of all nodes causes no restore, in whichever order they return.
    tests:
      - name: after a clean shutdown of all nodes, volumes wait for a late node
        file: agent/cluster/state/core/failover_test.ts
  - rule: The volumes of an application are backed up at one moment, on all nodes.
    tests:
      - name: no node resumes before all have paused, and all use the same time
        file: agent/storage/backups/backup_run_test.ts
      - name: an application is backed up as of one moment, and restored in place
        file: tests/cluster/app_backups_test.ts
  - rule: A group is backed up also if the rest of its application is not.
    tests:
      - name: a group is backed up alone if the rest of its application cannot be
        file: agent/storage/backups/backup_run_test.ts
  - rule: Retention keeps restore points whole.
    tests:
      - name: retention removes a restore point from all its volumes or from none
        file: agent/storage/backups/core_test.ts
  - rule: A restore in place is a new epoch, and deletes no data.
    tests:
      - name: a restore in place begins the next epoch, and keeps the replaced data
        file: agent/storage/backups/in_place_restores_test.ts
  - rule: It replaces all volumes or none, and no workload runs with a mixture.
    tests:
      - name: all volumes are restored or none, at whichever step a holder dies
        file: agent/storage/backups/in_place_restores_test.ts
      - name: a restore needs its client only until all holders have the data
        file: agent/storage/backups/in_place_restores_test.ts
  - rule: No failover brings back data that a restore or another failover has replaced.
    tests:
      - name: a failover after a restore does not bring back the replaced data
        file: agent/storage/backups/in_place_restores_test.ts
      - name: a failover skips the data that earlier restores have replaced
        file: agent/storage/backups/restorer_test.ts
      - name: after any restores, only backups that led to the current data count
        file: agent/storage/volumes/core/epochs_test.ts
      - name: no older backup stands in for a chosen one whose node has failed since
        file: agent/storage/backups/restorer_test.ts
      - name: a backup after a restore is later than the replaced data, whatever the clock says
        file: agent/storage/backups/backup_run_test.ts
  - rule: A volume without a lease needs no majority to start.
    tests:
      - name: a volume that never fails over starts on its holder without a majority
        file: agent/storage/volumes/one_history_test.ts
  - rule: Without an agent, a mirrored workload runs while all copies in sync of all its volumes answer writes.
    tests:
      - name: without an agent, a mirrored workload runs until a mirror closes its export
        file: runtime/mirror/heartbeat_e2e_test.ts
  - rule: A mirrored workload that still writes waits two minutes for its agent.
    tests:
      - name: a mirrored workload keeps its ports without its agent, and fails over after two minutes
        file: agent/cluster/state/core/failover_test.ts
  - rule: Only time with a majority counts for that.
    tests:
      - name: the wait for an agent begins anew when a majority returns
        file: agent/cluster/state/core/failover_test.ts
  - rule: An agent without a majority lets such a workload run and restart.
    tests:
      - name: answered heartbeats renew the lease of a mirrored volume without a majority
        file: agent/storage/volumes/leases_test.ts
  - rule: Any other leased volume serves only while a majority of its voters confirms its holder.
    tests:
      - name: a workload stops when its lease ends, and starts only with a majority
        file: agent/storage/volumes/leases_test.ts
  - rule: A failover needs a backup of the volume, whichever workload has made it.
    tests:
      - name: a workload that has just started fails over with the earlier backups of its volume
        file: agent/cluster/state/core/failover_test.ts
  - rule: The volumes of a replica also fail over if their node fails in the middle of an update.
    tests:
      - name: volumes are restored also if their node fails while no replica has them
        file: agent/scheduling/apps/core/rollout_test.ts
      - name: volumes are restored also if their node fails while the old replica is stopping
        file: agent/scheduling/apps/core/rollout_test.ts
  - rule: A restart of the agent ends no workload.
    tests:
      - name: an agent that stops extends its leases, and the next one shortens them
        file: agent/storage/volumes/leases_test.ts
  - rule: After its start, a voter learns from all reachable voters before it votes.
    tests:
      - name: a voter that returns from a snapshot learns its votes before it votes
        file: agent/storage/volumes/vote_recovery_test.ts
      - name: a simulated volume keeps one history when a voter returns from a snapshot
        file: tests/sim/register_test.ts
  - rule: A copy from a snapshot gets the data of the newest one.
    tests:
      - name: a copy that returns from a snapshot gets all writes again
        file: runtime/mirror/stamp_e2e_test.ts
      - name: after its reboot, a holder continues with the newest copy in sync
        file: agent/storage/mirrors/core/lineage_test.ts
  - rule: A holder drops its last mirror only after a witness's verdict.
    tests:
      - name: a holder drops its last mirror once it is cleared, or none takes over
        file: agent/storage/mirrors/core/verdict_test.ts
      - name: a witness blames a holder only if it reaches a mirror well
        file: agent/storage/mirrors/core/verdict_test.ts
      - name: a mirror takes over from a reachable holder that a witness blames
        file: tests/cluster/ailing_holder_test.ts
  - rule: Only an operator overrides voters, and only those of the nodes that are named.
    tests:
      - name: a new generation begins only if the lost nodes were the majority of the voters
        file: agent/operations/loss/core/loss_plan_test.ts
  - rule: "`node lost` continues without a majority, also after an interruption, and a lost node ends its workloads."
    tests:
      - name: node lost continues without two of three nodes, as check has predicted
        file: tests/cluster/loss_test.ts
      - name: node lost restores the volume of one of two nodes after the other has restarted
        file: tests/cluster/loss_test.ts
  - rule: "`node lost` ends an undecided move with the newest data, and its names are never free meanwhile."
    tests:
      - name: node lost ends undecided moves with the newest data, and creates no empty volume
        file: tests/cluster/groups_test.ts
      - name: the copy of an undecided move counts once its sender is declared lost
        file: agent/storage/volumes/one_history_test.ts
  - rule: After any faults a volume has one user at most, and never an older epoch after a newer one.
    tests:
      - name: a simulated volume never has two users, and never goes back to an older epoch
        file: tests/sim/register_test.ts
  - rule: The volumes of a group change hands all at once, or not at all.
    tests:
      - name: a simulated group never has volumes of two moments or nodes, and never stays locked
        file: tests/sim/register_test.ts
      - name: a failover that is cut off at any moment takes all volumes of a group or none
        file: agent/storage/volumes/groups_test.ts
      - name: a step that is cut off ends alike for all volumes, also without most voters
        file: agent/storage/volumes/groups_test.ts
      - name: the voters end a joint step whose node is gone
        file: agent/storage/volumes/groups_test.ts
      - name: a move takes no volume of a group after its node has taken one back
        file: agent/storage/volumes/groups_test.ts
  - rule: A group is placed, moved, drained and handed over as a whole, also with services that do not run.
    tests:
      - name: services that share volumes are placed, moved and drained together
        file: tests/cluster/groups_test.ts
  - rule: No new workload writes to a volume after its last copy has begun.
    tests:
      - name: nothing writes to the volumes of a held group until the hold ends
        file: agent/workloads/transfer/hold_test.ts
  - rule: A group fails over to one node, with backups of one moment.
    tests:
      - name: a group fails over to one node, with all its volumes as of one moment
        file: tests/cluster/groups_test.ts
      - name: the volumes of a group share its fate also if no workload mounts them
        file: agent/operations/loss/snapshots_test.ts
  - rule: Only the failure of the node on which a group runs restores its volumes.
    tests:
      - name: a late member of a group does not take its volumes from the node that has continued it
        file: agent/storage/backups/lost_volumes_test.ts
  - rule: A pinned folder keeps its whole group from failing over.
    tests:
      - name: all services of a group fail over after the same time, or none
        file: agent/scheduling/apps/core/service_groups_test.ts
  - rule: The members of a stateful set are spread, start together, and stop one at a time.
    tests:
      - name: a stateful set is spread over nodes, and is updated and drained one at a time
        file: tests/cluster/groups_test.ts
      - name: a stateful set starts together, and is recreated and updated one at a time
        file: agent/scheduling/apps/core/set_turns_test.ts
      - name: a failed update of a stateful set is rolled back one at a time
        file: agent/scheduling/apps/core/set_turns_test.ts
      - name: a simulated stateful set never has two members down, whatever becomes of its updates
        file: tests/sim/apps_test.ts
  - rule: An update can repair a broken set, and a drain does not weaken it.
    tests:
      - name: an update replaces the broken members of a stateful set first, and together
        file: agent/scheduling/apps/core/set_turns_test.ts
      - name: an update waits only for a while for a broken member that it cannot replace first
        file: agent/scheduling/apps/core/set_turns_test.ts
      - name: a drain leaves a member whose stateful set stays unhealthy, and a move takes it
        file: agent/scheduling/moves/mover_test.ts

Published ports:
  - rule: A published port keeps the client's address on the workload's node, and obeys the host's firewall and `ingress_ports`.
    tests:
      - name: the kernel forwards published ports
        file: runtime/network/published_ports_e2e_test.ts
  - rule: It takes no port from the agent or another program.
    tests:
      - name: the agent and other programs keep their ports, also within a range
        file: agent/network/ports/mod_test.ts

Offsite backups:
  - rule: A recovery announces the time of its data, and the cluster that it replaces stops writing to the target.
    tests:
      - name: a lost cluster is recovered from its offsite target, and writes there no more
        file: tests/cluster/offsite_test.ts
  - rule: No part of a retained backup is deleted, and failed attempts evict no complete backup.
    tests:
      - name: retention keeps marks, daily and complete backups, and all that they use
        file: agent/operations/offsite/offsite_test.ts

With real agents, and in the simulator:
  - rule: 2c, 4a, 7a
    tests:
      - name: three agents serve a workload, and each client as far as it is trusted
        file: tests/e2e/trust_cluster_e2e_test.ts
  - rule: 3, 4
    tests:
      - name: "rules 3 and 4: a failed node's workload is rescheduled exactly once"
        file: tests/e2e/cluster_repair_e2e_test.ts
  - rule: 2, 3, 4, 7
    tests:
      - name: five agents survive crashes, partitions and restarts
        file: tests/e2e/cluster_faults_e2e_test.ts
  - rule: 1, 2, 3, 6, 7
    tests:
      - name: workloads are placed, controlled, moved and drained on three agents
        file: tests/e2e/cluster_workloads_e2e_test.ts
  - rule: 1 to 8, volumes
    tests:
      - name: rules 1 to 8 hold and databases lose no write in a minute of faults
        file: tests/faults/faults_cluster_e2e_test.ts
  - rule: volumes
    tests:
      - name: a simulated mirrored volume loses no confirmed write, and repairs itself
        file: tests/sim/mirror_test.ts
  - rule: volumes
    tests:
      - name: a simulated mirrored workload returns in time, and is not ended without need
        file: tests/sim/outage_test.ts
  - rule: volumes
    tests:
      - name: a mirrored database loses no write through deaths, a partition and a move
        file: tests/e2e/mirror_cluster_e2e_test.ts
  - rule: 1 to 8
    tests:
      - name: a simulated cluster with one more seed satisfies every property
        file: tests/sim/cluster_test.ts
  - rule: 9
    tests:
      - name: an original node gets only workloads that the policies allow
        file: tests/cluster/policy_test.ts
