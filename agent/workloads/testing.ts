import { setImmediate } from "node:timers/promises";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import FakeTimers from "@sinonjs/fake-timers";
import {
  type VmSpawnRequest,
  VmSpawnRequestSchema,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { silentLog } from "../../runtime/lib/log.ts";
import { MemoryEngine } from "../../runtime/testing/memory_engine.ts";
import type { SleepGate } from "../../runtime/network/sleep/mod.ts";
import { withoutCluster } from "../cluster/core/routing/route_set.ts";
import type {
  DomainCertificate,
  PortFailure,
  RelayTable,
  RequestEntry,
  Route,
  RouteChanges,
  RouteGroup,
  SiteSettings,
  SleepingWorkloads,
  WorkloadActivity,
  WorkloadRequests,
} from "../proxy/mod.ts";
import { storeGroups } from "../proxy/routing/route_groups.ts";
import { PublishedPorts } from "../network/ports/mod.ts";
import { FakePortForwarding } from "../network/ports/testing.ts";
import type { WorkloadApps, WorkloadCluster, WorkloadManagerOptions } from "./context.ts";
import { fake } from "../../tests/support/fake.ts";
import { WorkloadManager } from "./manager.ts";

/** Value of {@linkcode WorkloadManagerOptions.drainMs} in tests. */
export const DRAIN_MS = 200;

/** Clock for code that receives its time and timers as options. Tests advance it; the process's own timers stay real. */
export class FakeClock {
  /** Change of the system clock, which has no effect on timers and the monotonic clock, in milliseconds. */
  changedByMs = 0;
  readonly #clock = FakeTimers.createClock(1_000_000);

  get nowMs(): number {
    return this.#clock.now;
  }

  /** Sets the time without running timers; they keep their remaining delays. */
  set nowMs(ms: number) {
    this.#clock.setSystemTime(ms);
  }

  readonly setTimer = (callback: () => void, delayMs: number): () => void => {
    const timer = this.#clock.setTimeout(callback, delayMs);
    return () => this.#clock.clearTimeout(timer);
  };

  /** Remaining delays of pending timers, in milliseconds. */
  get pending(): number[] {
    return [...this.#clock.timers?.values() ?? []].map(({ callAt }) => callAt! - this.nowMs).sort((a, b) =>
      a - b
    );
  }

  /** Advances the clock and runs due timers in order. */
  advance(ms: number): void {
    this.#clock.tick(ms);
  }
}

/** Fake of the proxy's functions for sleeping workloads. Tests set the usage of workloads and simulate requests. */
export class FakeSleepingWorkloads implements SleepingWorkloads {
  /** Simulated usage of each workload, by its IP address. A workload without an entry is idle. */
  readonly uses = new Map<string, WorkloadActivity>();
  /** Callbacks that simulate a request to a workload whose requests are held, by the workload's IP address. */
  readonly held = new Map<string, () => void>();
  /** Outcomes of held requests, in order: `to ADDRESS` for forwarded requests, otherwise the reason of the rejection. */
  readonly outcomes: string[] = [];

  use(address: string): Promise<WorkloadActivity> {
    return Promise.resolve(this.uses.get(address) ?? { inUse: 0, idleMs: Infinity });
  }

  hold(address: string, onRequest: () => void): Promise<WorkloadActivity> {
    this.held.set(address, onRequest);
    return this.use(address);
  }

  release(address: string, to = address): Promise<void> {
    this.held.delete(address);
    this.outcomes.push(`to ${to}`);
    return Promise.resolve();
  }

  refuse(_address: string, reason = "routed anew"): Promise<void> {
    this.outcomes.push(reason);
    return Promise.resolve();
  }
}

/**
 * Fake of the kernel gates that hold connections to sleeping workloads. Tests drive it like {@linkcode
 * FakeSleepingWorkloads}.
 */
export class FakeSleepGates extends FakeSleepingWorkloads {
  open(address: string): SleepGate {
    return {
      address,
      use: () => this.use(address),
      hold: (onRequest) => this.hold(address, onRequest),
      release: () => void this.release(address),
      refuse: () => void this.refuse(address, "refused"),
      [Symbol.dispose]: () => void this.held.delete(address),
    };
  }

  start(): AsyncDisposable {
    return new AsyncDisposableStack();
  }
}

/** Fake proxy that records the applied routes and simulates port conflicts. */
export class FakeProxy {
  readonly sleeping = new FakeSleepingWorkloads();
  routes: readonly Route[] = [];
  relays: RelayTable = { published: [], workloads: [] };
  readonly reserved: number[] = [];
  readonly takenPorts = new Set<number>();
  failures: PortFailure[] = [];
  certificates: readonly DomainCertificate[] = [];
  siteSettings: SiteSettings = {};
  challenges: ReadonlyMap<string, string> = new Map();

  readonly #groups = new Map<string, RouteGroup>();

  update(changes: RouteChanges): Promise<PortFailure[]> {
    storeGroups(this.#groups, changes);
    this.routes = [...this.#groups.values()].flatMap(({ routes }) => routes);
    return Promise.resolve(this.failures);
  }

  apply(routes: readonly Route[]): Promise<PortFailure[]> {
    return this.update(withoutCluster({ routes }).changes);
  }

  reserve(hostPort: number): Promise<{ release(): Promise<void> }> {
    if (this.takenPorts.has(hostPort)) {
      return Promise.reject(new Error(`Cannot open host port "${hostPort}": address in use`));
    }
    this.reserved.push(hostPort);
    return Promise.resolve({
      release: () => {
        this.reserved.splice(this.reserved.indexOf(hostPort), 1);
        return Promise.resolve();
      },
    });
  }

  drain(_address: string, _timeoutMs: number): Promise<void> {
    return Promise.resolve();
  }

  applyRelays(table: RelayTable): Promise<PortFailure[]> {
    this.relays = table;
    return Promise.resolve([]);
  }

  checkPort({ hostPort }: { hostPort: number }): Promise<PortFailure[]> {
    return Promise.resolve(this.takenPorts.has(hostPort) ? [{ hostPort, reason: "address in use" }] : []);
  }

  async setDefaultCertificate(): Promise<void> {}

  setCertificates(certificates: readonly DomainCertificate[]): Promise<void> {
    this.certificates = certificates;
    return Promise.resolve();
  }

  setNames(): Promise<void> {
    return Promise.resolve();
  }

  setSiteSettings(settings: SiteSettings): Promise<void> {
    this.siteSettings = settings;
    return Promise.resolve();
  }

  setClusterAddresses(): Promise<void> {
    return Promise.resolve();
  }

  setChallenges(challenges: ReadonlyMap<string, string>): Promise<PortFailure[]> {
    this.challenges = challenges;
    return Promise.resolve([]);
  }

  /** The failed and slow requests that the agent has not taken yet. */
  readonly requestLog: RequestEntry[] = [];

  setHop(): Promise<void> {
    return Promise.resolve();
  }

  requests(): Promise<WorkloadRequests[]> {
    return Promise.resolve([]);
  }

  takeRequestLog(): Promise<RequestEntry[]> {
    return Promise.resolve(this.requestLog.splice(0));
  }

  takeServiceRequests(): Promise<never[]> {
    return Promise.resolve([]);
  }

  stats() {
    const duration = { bounds: [1], counts: [0], count: 0, sumSeconds: 0 };
    const hops = { sent: 0, received: 0, refused: 0 };
    return Promise.resolve({
      requests: { "2xx": 0 },
      bytesIn: 0,
      bytesOut: 0,
      openConnections: 0,
      waitingRequests: 0,
      refusedConnections: 0,
      evictedConnections: 0,
      unrecognizedConnections: 0,
      cutConnections: 0,
      relays: { open: 0, refused: 0, failed: 0 },
      faults: 0,
      hops,
      duration,
    });
  }

  [Symbol.asyncDispose](): Promise<void> {
    return Promise.resolve();
  }
}

/** Returns a request for a small container. */
export function request(fields: MessageInitShape<typeof VmSpawnRequestSchema> = {}): VmSpawnRequest {
  return create(VmSpawnRequestSchema, { imageRef: "web:1", ports: { 8080: 80 }, ...fields });
}

const done = () => Promise.resolve();

const NO_POLICIES: WorkloadManagerOptions["policies"] = {
  choose: ({ policyJson }) => Promise.resolve({ policyJson }),
  admit: () => ({}),
  networkRules: () => undefined,
  suspendedScope: () => undefined,
};

/** A fake volume provider whose volumes always exist and are current. They cannot move. */
export const UNCHECKED_VOLUMES: WorkloadManagerOptions["volumes"] = {
  areMirrored: () => false,
  check: done,
  findSources: () => Promise.resolve([]),
  dataPath: (name) => `/volumes/${name}/data`,
  acquire: (mounts) => Promise.resolve({ mounts: [...mounts], undo: done }),
  list: () => Promise.resolve([]),
  remove: done,
  of: () => Promise.resolve([]),
  requireCurrent: done,
  flush: done,
  restoreNotices: () => [],
  copyWarning: () => undefined,
  get handover(): never {
    throw new Error("these volumes cannot move");
  },
};

/** Starts a manager with fakes. Pass an earlier engine, proxy or clock to simulate a restart of the agent. */
export async function startManager(
  given: {
    engine?: MemoryEngine;
    /** Whether the test node rejects all host privileges. By default, it allows all of them. */
    refusesPrivileges?: boolean;
    proxy?: FakeProxy;
    clock?: FakeClock;
    ids?: string[];
    vcpus?: number;
    /** Called before running containers are adopted. */
    beforeStart?: (manager: WorkloadManager) => void;
    policies?: WorkloadManagerOptions["policies"];
    volumes?: WorkloadManagerOptions["volumes"];
    devices?: WorkloadManagerOptions["devices"];
    ballast?: WorkloadManagerOptions["ballast"];
    conditions?: WorkloadCluster["conditions"];
    observe?: WorkloadManagerOptions["observe"];
    dependenciesOf?: WorkloadApps["dependenciesOf"];
    isRollingOut?: WorkloadApps["isRollingOut"];
    areAppsOpen?: () => boolean;
    isServing?: () => boolean;
    areNetworksReady?: WorkloadManagerOptions["areNetworksReady"];
  } = {},
) {
  const clock = given.clock ?? new FakeClock();
  const engine = given.engine ?? new MemoryEngine({ nowMs: () => clock.nowMs + clock.changedByMs });
  const proxy = given.proxy ?? new FakeProxy();
  const sleepGates = new FakeSleepGates();
  let next = 1;
  const apps: WorkloadApps = {
    dependenciesOf: given.dependenciesOf ?? (() => []),
    groupOf: ({ slotId }) => ({ services: [], volumes: [], slotIds: [slotId] }),
    isRemoving: () => false,
    containmentOf: () => undefined,
    currentFiles: () => Promise.resolve(undefined),
    isRollingOut: given.isRollingOut ?? (() => false),
  };
  const manager = new WorkloadManager({
    engine,
    proxy,
    ports: new PublishedPorts({
      proxy,
      kernel: new FakePortForwarding(),
      nodeSubnets: () => [],
      isAddressOf: () => false,
      bindHosts: ["::"],
      agentPorts: () => [],
      interfaces: () => [],
    }),
    log: silentLog,
    node: { nodeName: "n1", baseUrl: "example.com", tls: false, reservedPorts: new Set([8000, 8001]) },
    capacity: { milliCpus: (given.vcpus ?? 8) * 1000, memoryBytes: 8 * 2 ** 30 },
    nowMs: () => clock.nowMs + clock.changedByMs,
    steadyMs: () => clock.nowMs,
    random: () => 1,
    setTimer: clock.setTimer,
    newId: () => given.ids?.shift() ?? (next++).toString(16).padStart(12, "0"),
    drainMs: DRAIN_MS,
    sleepGates,
    ballast: given.ballast,
    policies: given.policies ?? NO_POLICIES,
    volumes: given.volumes ?? UNCHECKED_VOLUMES,
    secrets: { open: () => Promise.resolve({ files: [], env: [] }) },
    labelCipher: NO_CIPHER,
    backupProgram: { require: done },
    allowlist: { refused: (wanted) => given.refusesPrivileges ? [...wanted] : [], paths: () => [] },
    devices: given.devices ?? { check: done },
    areNetworksReady: given.areNetworksReady ?? (() => true),
    later: {
      cluster: given.conditions &&
        fake<WorkloadCluster>({
          conditions: given.conditions,
          addressSupply: () => ({ max: Infinity }),
          isReplaced: () => false,
        }),
      get apps() {
        return given.areAppsOpen?.() === false ? undefined : apps;
      },
      get isServing() {
        return given.isServing?.() ?? true;
      },
      storage: { checkPlatform: done },
    },
    observe: given.observe ?? (() => {}),
    onChange() {},
    routes: withoutCluster,
  });
  given.beforeStart?.(manager);
  await manager.start(new AbortController().signal);
  return { manager, engine, proxy, sleepGates, clock };
}

/** Leaves the labels of workloads unencrypted. */
export const NO_CIPHER: WorkloadManagerOptions["labelCipher"] = {
  prepare: () => Promise.resolve(),
  seal: () => undefined,
  unseal: () => ({}),
};

/** Waits until all operations that depend neither on the clock nor on I/O have completed. */
export async function settle(): Promise<void> {
  for (let i = 0; i < 5; i++) await setImmediate();
}

/** Advances the clock in steps of `stepMs` until `work` completes. Returns the result of `work`. */
export async function drain<T>(clock: FakeClock, work: Promise<T>, { stepMs = 0 } = {}): Promise<T> {
  let isDone = false;
  const watched = work.finally(() => isDone = true);
  watched.catch(() => {}); // awaited below
  for (let i = 0; i < 50 && !isDone; i++) {
    await settle();
    clock.advance(stepMs);
  }
  return await watched;
}
