import type { ClientInfo, WorkerContext } from "../context.ts";
import type { Watched } from "../io/deadlines.ts";
import { Exchange } from "../upstream/exchange.ts";
import { hopLine } from "../hop/hop_field.ts";
import { latin1Bytes } from "../http1/bytes.ts";
import { ResponseHead } from "../http1/head.ts";
import { HttpError } from "../http_error.ts";
import type { ChosenRoute } from "../routing/replica_set.ts";
import type { Upstream } from "../types.ts";
import type { UpstreamConnection } from "../upstream/pool.ts";

/** A connection to a workload, directly or through the proxy of its node. */
export interface WorkloadConnection {
  connection: UpstreamConnection;
  upstream: Upstream;
  /** Route to the workload: the requested route, or that of another replica of the service. */
  route: ChosenRoute;
}

/** Opens the tunnel through which one HTTP/2 client connection is relayed to a workload. */
export class WorkloadDialer implements Watched {
  deadlineMs = Infinity;
  #exchange?: Exchange;

  constructor(private readonly options: { context: WorkerContext; client: ClientInfo }) {}

  /**
   * Opens a tunnel to the workload of a route, or to another replica of its service. `currentRoute` returns the latest route, for a
   * retry after the workload has moved. Throws {@linkcode HttpError}.
   */
  async dial(route: ChosenRoute, currentRoute: () => ChosenRoute | undefined): Promise<WorkloadConnection> {
    const { context, client: { address, hostPort, secure } } = this.options;
    const response = new ResponseHead();
    let reached = { upstream: route.upstream, route };
    const exchange = this.#exchange = new Exchange({
      context,
      route: { ...route, isTunnel: true },
      client: address,
      currentRoute,
      requestHead: (upstream, to) => {
        reached = { upstream, route: to };
        const scheme = secure ? "https" : "http";
        const facts = { hostPort, clientAddress: address, scheme, port: hostPort } as const;
        return latin1Bytes(
          `GET / HTTP/1.1\r\nHost: ${to.id}\r\nConnection: Upgrade\r\nUpgrade: tunnel\r\n` +
            `${hopLine({ ...facts, id: to.id, isTunnel: true })}\r\n`,
        );
      },
      isHead: false,
      canRetry: true,
      upgrade: true,
      onInterim: () => Promise.resolve(),
      owner: this,
      response,
    });
    context.deadlines.add(this);
    try {
      const headEnd = await exchange.respond();
      const { connection } = exchange;
      if (response.status !== 101 || !connection) {
        exchange.drop();
        throw new HttpError(502, "the workload's node does not relay HTTP/2");
      }
      connection.source.start = headEnd;
      return { connection, ...reached };
    } finally {
      context.deadlines.remove(this);
    }
  }

  /** Aborts the current attempt to connect. */
  abort(): void {
    this.#exchange?.abort();
  }

  /** Closes the connection to the workload. */
  close(): void {
    this.#exchange?.drop();
  }

  onDeadline(): void {
    this.deadlineMs = Infinity;
    this.#exchange?.timeOut();
  }
}
