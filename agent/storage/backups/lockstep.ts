/**
 * Runs a task on several nodes in lockstep, with barriers. The coordinator has a stream to each participant. In each round it collects
 * a report from every one, and then sends all reports to all. If one fails or a stream breaks, the signals of all participants abort.
 *
 * @module
 */
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import {
  type JointOrder,
  JointOrderSchema,
  type JointReport,
  JointReportSchema,
} from "../../../proto/gen/hypercore/v1/joint_pb.ts";
import { AbortScope, untilAborted } from "../../../runtime/lib/async.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { Channel } from "../../../runtime/lib/channel.ts";

/**
 * The message that a node sends to the other nodes of a shared task, such as a backup, when it reaches a
 * barrier.
 */
export type Report = MessageInitShape<typeof JointReportSchema>;

/**
 * The handle with which a node synchronizes with the other nodes of a task that runs in lockstep, such as a
 * backup.
 */
export interface Participant {
  /**
   * Waits until all participating nodes have reached this barrier. Returns their reports. Throws if the
   * shared task has ended.
   */
  barrier(report?: Report): Promise<JointReport[]>;
  signal: AbortSignal;
}

/**
 * Opens the coordinator's RPC stream to a node that takes part in a lockstep run (a task that several nodes
 * perform in synchronized rounds).
 */
export type Connect = (
  nodeId: string,
  call: { orders: AsyncIterable<JointOrder>; signal: AbortSignal },
) => AsyncIterable<JointReport>;

/**
 * Coordinates a lockstep run, and returns the last report of each participant. `tasks` has the first order
 * for each node, by node id. Throws the first error of a participant.
 *
 * The participants send their first reports one after another, always in the same order, so they can take
 * locks before that without a deadlock. `onRound` is awaited with the number of each round, starting at 1,
 * before the participants continue. It can throw to abort the run.
 */
export async function runInLockstep(
  tasks: ReadonlyMap<string, MessageInitShape<typeof JointOrderSchema>>,
  { connect, onRound, ...options }: {
    connect: Connect;
    onRound?: (round: number) => unknown;
    signal: AbortSignal;
  },
): Promise<JointReport[]> {
  const ended = new AbortController();
  using scope = new AbortScope([options.signal, ended.signal]);
  const { signal } = scope;
  const participants: { orders: Channel<JointOrder>; answers: AsyncIterator<JointReport> }[] = [];
  let reports: JointReport[] = [];
  try {
    for (const nodeId of [...tasks.keys()].sort()) {
      const orders = new Channel<JointOrder>("orders");
      orders.push(create(JointOrderSchema, tasks.get(nodeId)));
      const answers = connect(nodeId, { orders: orders.read(signal), signal })[Symbol.asyncIterator]();
      participants.push({ orders, answers });
      reports.push(await nextOf(answers, signal));
    }
    for (let round = 1; reports.some(({ isLast }) => !isLast); round++) {
      await onRound?.(round);
      const order = create(JointOrderSchema, { order: { case: "round", value: { reports } } });
      for (const { orders } of participants) orders.push(order);
      reports = await Promise.all(participants.map(({ answers }) => nextOf(answers, signal)));
    }
    return reports;
  } finally {
    ended.abort(
      cannot("continue the backup or restore", "canceled", "another node has aborted it"),
    );
    // Read each participant's response stream to its end, so that the stream is released.
    for (const { answers } of participants) answers.next().catch(() => {});
  }
}

/**
 * Performs this node's part of a task that several nodes run in lockstep, and yields its reports to the
 * coordinator. `work` receives the coordinator's first message, and returns the last report.
 */
export async function* takePart(
  orders: AsyncIterable<JointOrder>,
  { work, signal }: {
    work: (task: JointOrder, participant: Participant) => Promise<Report>;
    signal: AbortSignal;
  },
): AsyncGenerator<JointReport> {
  const received = orders[Symbol.asyncIterator]();
  const reports = new Channel<JointReport>("reports");
  const barrier = async (report: Report = {}) => {
    reports.push(create(JointReportSchema, report));
    const { order } = await nextOf(received, signal);
    if (order.case === "round") return order.value.reports;
    const reason = "the coordinating node sent a malformed message";
    throw cannot("continue the backup or restore", "invalid", reason);
  };
  work(await nextOf(received, signal), { barrier, signal }).then((last) => {
    reports.push({ ...create(JointReportSchema, last), isLast: true });
    reports.close();
  }, (error) => reports.close(error));
  yield* reports.read(signal);
}

async function nextOf<T>(messages: AsyncIterator<T>, signal: AbortSignal): Promise<T> {
  const next = await untilAborted(messages.next(), signal);
  if (!next.done) return next.value;
  signal.throwIfAborted();
  throw cannot("continue the backup or restore", "unavailable", "another node has aborted it");
}
