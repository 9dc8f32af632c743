/**
 * The claims of the README, each with the test or benchmark that supports it. A new claim needs a new entry.
 *
 * The images `nginx` and `postgres` of all tests are made from Debian's packages, and their certificate
 * authority is Pebble. tests/interop/go_node_test.ts uses a fake node that sends the messages of upstream's
 * Go program, not that program itself. docs/development/releases.md says what has never been run.
 *
 * The README's columns for other orchestrators come from stored copies of their own documentation, read on
 * 2026-12-27. Only Swarm was also run.
 *
 * - Docker Swarm
 *   - control plane: "How nodes work"
 *   - applications: https://docs.docker.com/reference/cli/docker/stack/deploy/
 *   - a dead machine: measured, see docs/development/benchmarks.md
 *   - volumes: "Volumes", "Start a service with volumes"
 * - Nomad, below https://developer.hashicorp.com/nomad/
 *   - control plane: docs/internals, api-docs/operator/raft
 *   - applications: docs/job-specification
 *   - a dead machine: docs/job-specification/disconnect
 *   - volumes: docs/job-specification/volume, docs/architecture/storage/host-volumes
 * - k3s, in https://github.com/k3s-io/docs
 *   - control plane and applications: "Architecture"
 *   - a dead machine: "Kubernetes Self-Healing", by Kubernetes
 *   - volumes: "Volumes and Storage"
 * - uncloud, in https://github.com/psviderski/uncloud at 6b41340 (June 2026)
 *   - control plane and applications: its README
 *   - a dead machine: the questions on its home page
 *   - volumes: its support matrix for Compose
 *
 * @module
 */

/** A claim of the README, and its evidence. */
export interface Claim {
  /** Words that the README contains. */
  words: string;
  /** The name of the test or benchmark, or a part of that name. */
  test: string;
  /** The file that has the test, by its path in the repository. */
  file: string;
}

/** All claims of the README. */
export const CLAIMS: readonly Claim[] = [
  {
    words: "microVMs",
    test: "an agent runs workloads in microVMs",
    file: "tests/e2e/workloads/microvm_e2e_test.ts",
  },
  {
    words: "without a control plane",
    test: "rules 1 to 8 hold and databases lose no write in a minute of faults",
    file: "tests/long/clusters/chosen_faults_test.ts",
  },
  {
    words: "any machine accepts any command",
    test: "workloads are placed, controlled, moved and drained on three agents",
    file: "tests/long/scheduling/workloads_test.ts",
  },
  {
    words: "serves every application",
    test: "a workload spawned on one node answers at its URL on every node",
    file: "tests/e2e/trust/nodes_steps.ts",
  },
  {
    words: "take over its services",
    test: "by default a failed node's replica starts elsewhere",
    file: "tests/cluster/failover_test.ts",
  },
  {
    words: "unchanged Compose file",
    test: "a site moves from Docker to three nodes, and survives each of them",
    file: "tests/e2e/site/story_e2e_test.ts",
  },
  {
    words: "directories are where they were",
    test: "a site moves from Docker to three nodes, and survives each of them",
    file: "tests/e2e/site/story_e2e_test.ts",
  },
  {
    words: "migrate back to Docker",
    test: "down --to-docker writes plain directories and files",
    file: "tests/cluster/migration_to_docker_test.ts",
  },
  {
    words: "loses no synced commit",
    test: "a database with two copies survives its machine",
    file: "tests/e2e/storage/failover_story_test.ts",
  },
  {
    words: "within five seconds of being closed",
    test: "a closed file reaches the mirror without a sync or an agent",
    file: "runtime/mirror/flusher_e2e_test.ts",
  },
  {
    words: "freezes its services",
    test: "the watchdog freezes a container while the copies of its volume do not answer",
    file: "runtime/container/frozen_e2e_test.ts",
  },
  {
    words: "Each commit is on two machines",
    test: "copies: 2 alone confirms each write on two nodes, and keeps a spare",
    file: "tests/cluster/spare_test.ts",
  },
  {
    words: "built-in dashboard",
    test: "the dashboard shows and changes a cluster in Chromium",
    file: "tests/long/clusters/dashboard_test.ts",
  },
  {
    words: "asks, installs missing packages",
    test: "the README's commands lead from the file to nginx's page",
    file: "tests/machine/release.ts",
  },
  {
    words: "installs a second node over ssh",
    test: "node add joins a second machine",
    file: "tests/machine/release.ts",
  },
  {
    words: "add a node by hand",
    test: "three agents form a cluster with the first one's tokens",
    file: "tests/e2e/members/cluster_membership_e2e_test.ts",
  },
  {
    words: "call it with curl",
    test: "the commands of the README and the tutorials succeed",
    file: "tests/long/guides_test.ts",
  },
  {
    words: "gossip protocol of HashiCorp's Serf",
    test: "Go nodes and ours spawn and stop by query and exchange states",
    file: "tests/interop/go_node_test.ts",
  },
  {
    words: "picks one to run the container",
    test: "workloads are placed, controlled, moved and drained on three agents",
    file: "tests/long/scheduling/workloads_test.ts",
  },
  {
    words: "routes requests by host name",
    test: "a workload spawned on one node answers at its URL on every node",
    file: "tests/e2e/trust/nodes_steps.ts",
  },
  {
    words: "restart its containers",
    test: "by default a failed node's replica starts elsewhere",
    file: "tests/cluster/failover_test.ts",
  },
  {
    words: "limits which nodes may run a container",
    test: "a cluster places workloads by policy",
    file: "tests/cluster/policy_test.ts",
  },
  {
    words: "latency, price and reputation",
    test: "the commands of the README and the tutorials succeed",
    file: "tests/long/guides_test.ts",
  },
  {
    words: "which anyone can verify",
    test: "an exported file is verified without an agent",
    file: "cli/commands/trust/proof_test.ts",
  },
  {
    words: "self-extracting executable",
    test: "the released file is all that two empty machines need",
    file: "tests/machine/release.ts",
  },
  { words: "Debian 12 or 13", test: "Hypercore works on Debian", file: "tests/machine/main.ts" },
  {
    words: "needs 1 GB of memory",
    test: "a full memory on Debian 13 with 1 GB ends only the culprit",
    file: "tests/machine/memory.ts",
  },
  {
    words: "one executable",
    test: "the released file is all that two empty machines need",
    file: "tests/machine/release.ts",
  },
  {
    words: "apt-get install",
    test: "the package is all that an empty machine needs",
    file: "tests/machine/release.ts",
  },
  {
    words: "the database's node dies",
    test: "make demo shows three nodes and the failure of one",
    file: "tests/long/packaging/demo_test.ts",
  },
  {
    words: "get HTTPS certificates",
    test: "domains have valid certificates on every node",
    file: "tests/long/certificates/certificates_test.ts",
  },
  {
    words: "changes DNS",
    test: "clients reach the cluster at one address or name",
    file: "tests/long/ingress_test.ts",
  },
  {
    words: "run untrusted code",
    test: "curl and a token with a scope run untrusted code through any node",
    file: "tests/long/api/commands_and_files_test.ts",
  },
  { words: "deploy of 3 services", test: "rollouts", file: "tests/bench/peers/mod.ts" },
  { words: "idle memory with 50 containers", test: "memory", file: "tests/bench/peers/mod.ts" },
  {
    words: "Failover needs a majority",
    test: "rule 4d: a minority never reschedules",
    file: "agent/cluster/core/core_repair_test.ts",
  },
  { words: "Each commit waits", test: "mirror", file: "tests/bench/main.ts" },
  {
    words: "Root on one node controls the cluster",
    test: "a member can do everything",
    file: "tests/e2e/trust/members_steps.ts",
  },
  {
    words: "API calls",
    test: "stock clients spawn, list, read logs and stop",
    file: "tests/e2e/api/api_e2e_test.ts",
  },
  {
    words: "gossip messages",
    test: "Go nodes and ours spawn and stop by query and exchange states",
    file: "tests/interop/go_node_test.ts",
  },
];
