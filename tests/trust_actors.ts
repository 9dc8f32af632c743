/**
 * The tests that play each actor of docs/trust.md against real agents: the actor's heading, then a file, then
 * the names of tests or steps in that file. Cheaper tests beside the code and in tests/cluster/ cover more
 * variants.
 */
export const TESTS_BY_ACTOR: Record<string, Record<string, string[]>> = {
  "Root on a node": {
    "tests/e2e/trust/directories_steps.ts": [
      "root allows a directory of its own node without a restart, and takes that back",
    ],
    "tests/e2e/trust/nodes_steps.ts": [
      "root on a node has the cluster's keys, but not the keys of other nodes",
    ],
  },
  "A member": {
    "tests/e2e/trust/nodes_steps.ts": [
      "root on a node has the cluster's keys, but not the keys of other nodes",
    ],
    "tests/e2e/trust/network_steps.ts": [
      "the gossip key shows members and workloads, but opens no node",
    ],
    "tests/e2e/trust/members_steps.ts": [
      "a member can do everything, and the audit log of another node names it",
    ],
  },
  "A revoked node": {
    "tests/e2e/trust/members_steps.ts": [
      "a revoked node reaches no member, and its token waits for a confirmation",
    ],
    "tests/e2e/members/cluster_membership_e2e_test.ts": [
      "node revoke excludes a node for good",
    ],
  },
  "A join token": {
    "tests/e2e/members/cluster_membership_e2e_test.ts": [
      "agents started before their seed join it later",
      "an agent that joins without a valid token exits with 1 and one error",
    ],
  },
  "The gossip key": {
    "tests/e2e/trust/network_steps.ts": [
      "the gossip key shows members and workloads, but opens no node",
    ],
    "tests/e2e/members/cluster_membership_e2e_test.ts": [
      "the key is rotated in the whole cluster without an interruption, but not by steps",
    ],
  },
  "A token with the role `read`": {
    "tests/e2e/trust/roles_steps.ts": [
      "each role permits its commands, and none of a higher role",
    ],
    "tests/e2e/trust/tokens_steps.ts": [
      "a copy of a dashboard login works on no node after the logout",
    ],
    "tests/e2e/trust/compose_steps.ts": [
      "the role read sees no digest of a Compose file's secret",
    ],
    "tests/e2e/trust/routes_steps.ts": [
      "no answer of the API has a hash",
    ],
  },
  "A token with the role `operate`": {
    "tests/e2e/trust/roles_steps.ts": [
      "each role permits its commands, and none of a higher role",
    ],
    "tests/e2e/trust/tokens_steps.ts": [
      "a token cannot flood the audit log, and the agent's log has its entries",
      "expiry ends open streams, also those that another node serves",
    ],
    "tests/e2e/trust/host_steps.ts": [
      "host privileges need an administrator, and a node that allows them",
      "an image that operate loads gets no host privileges, and is in the audit log",
    ],
  },
  "A token with a scope": {
    "tests/e2e/trust/scopes_steps.ts": [
      "a scope permits only its workloads, with their containment",
      "a scope permits only the domains, ports and images of its token",
    ],
    "tests/e2e/trust/pipeline_steps.ts": [
      "a scope deploys its builds and directories, and their edits",
      "a scope reaches no volume or image of others",
    ],
    "tests/e2e/trust/routes_steps.ts": [
      "another application gets only a free path, and not with a scope",
    ],
  },
  "An administrator": {
    "tests/e2e/trust/roles_steps.ts": [
      "each role permits its commands, and none of a higher role",
    ],
    "tests/e2e/trust/host_steps.ts": [
      "host privileges need an administrator, and a node that allows them",
    ],
  },
  "A workload": {
    "tests/e2e/trust/routes_steps.ts": [
      "a workload passes an allow list for the nodes' network at no node",
    ],
    "tests/e2e/network/isolation_e2e_test.ts": [
      "a guest reaches the outside and workload URLs, but no other ports and guests",
    ],
    "tests/e2e/trust/nodes_steps.ts": [
      "a workload spawned on one node answers at its URL on every node",
    ],
    "tests/e2e/trust/container_steps.ts": [
      "a container has restricted capabilities, system calls, privileges and resources",
    ],
    "tests/e2e/trust/directories_steps.ts": [
      "a workload leaves no setuid file that a local user can run",
      "a workload shares its user ids with none that lacks its setuid filter",
      "a workload cannot redirect the directory of another one by a link",
    ],
    "tests/e2e/node/agent_e2e_test.ts": [
      "root in a workload is the node's only on request",
    ],
    "tests/e2e/workloads/containment_e2e_test.ts": [
      "a workload that exhausts a resource meets its limit, and its neighbor goes on serving",
    ],
    "tests/e2e/trust/tunnel_steps.ts": [
      "a workload does not reach the tunnel's port on any node",
      "a workload does not reach the mirrors' ports of another node",
    ],
    "tests/e2e/trust/ipv6_steps.ts": [
      "over IPv6 a workload reaches the outside and the proxy, and nothing that is closed",
    ],
  },
  "A workload with a restricted network": {
    "tests/e2e/trust/ipv6_steps.ts": [
      "an internet-only workload reaches neither the LAN nor any address of a node",
    ],
  },
  "A workload with host privileges": {
    "tests/e2e/trust/host_steps.ts": [
      "a node that no longer allows a privilege does not restart with it",
    ],
  },
  "The guest of a microVM": {
    "tests/e2e/workloads/microvm_e2e_test.ts": [
      "a privileged guest that floods its control link and console harms only itself",
      "a guest gets IPv6 when its node does, and sees IPv6 clients",
    ],
  },
  "A sandbox": {
    "tests/e2e/api/sandbox_e2e_test.ts": [
      "a sandbox does not reach its node, and junk on its helper's pipe fails only its own call",
    ],
  },
  "A neighboring application": {
    "tests/e2e/trust/directories_steps.ts": [
      "a directory that a deploy has allowed serves only its application",
    ],
    "tests/e2e/workloads/containment_e2e_test.ts": [
      "with --disk, a workload gets no more bytes or inodes, and its neighbor writes",
    ],
    "tests/e2e/trust/neighbors_steps.ts": [
      "a build does not replace the image whose name it has",
      "a build runs neither in another application, nor by its digest under another name",
      "an application keeps its names, domains and ports, and occupies no others",
      "no workload publishes a port of the agent, also not on loopback",
    ],
    "tests/e2e/trust/connections_steps.ts": [
      "while one client takes all connections, a neighbor answers every request",
    ],
  },
  "A Compose file": {
    "tests/e2e/trust/compose_steps.ts": [
      "a Compose file reaches outside only with consent, and never our variables",
      "a Compose file cannot replace another application by naming it",
    ],
  },
  "An image registry": {
    "tests/e2e/cli/cli_images_e2e_test.ts": [
      "a registry chooses the image of a tag, but not that of a digest or a restart",
    ],
  },
  "Local users": {
    "tests/e2e/api/local_user_e2e_test.ts": [
      "a local user sees health and metrics, and none of the agent's data",
      "a local user runs commands only with a token of its own",
      "a program on the port of a stopped agent does not get its token",
    ],
    "tests/e2e/trust/api_steps.ts": [
      "requests without a valid token are rejected",
    ],
    "tests/e2e/trust/connections_steps.ts": [
      "a local user does not reach a member of a private network, and root does",
    ],
  },
  "The proxy": {
    "tests/e2e/trust/proxy_steps.ts": [
      "the proxy's user can read no token, no key and no volume",
      "the proxy has its own user, one capability, and nothing of the agent's",
    ],
  },
  "A client on the network": {
    "tests/e2e/trust/connections_steps.ts": [
      "while one client takes all connections, a neighbor answers every request",
      "a stranger is routed into the LAN of a node only while that is a router",
    ],
    "tests/e2e/trust/ipv6_steps.ts": [
      "a stranger is routed over IPv6 only while the node is a router",
    ],
    "tests/e2e/trust/routes_steps.ts": [
      "an update protects a path on every node, and closes the other ways to it",
    ],
  },
  "The network between nodes": {
    "tests/e2e/trust/tunnel_steps.ts": [
      "captured traffic between the workloads of two nodes shows no payload",
    ],
  },
  "The network of an API client": {
    "tests/e2e/trust/network_steps.ts": [
      "neither a listener nor a server on the way learns the token of a client",
    ],
  },
};
