import type { RolloutOutcome } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { isLoopback } from "../../../../runtime/lib/hosts.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import type { Api } from "../../../client/mod.ts";
import type { Io } from "../../../io.ts";

/** Matches `[SCHEME://]HOST[REST]`, and captures these parts. */
const ADDRESS = /^(\w+:\/\/|)(\[[^\]]*\]|[^:/]*)(.*)$/;

/**
 * Returns one line per address of an application, in the form that works from the user's machine. A node
 * knows only its cluster address, which may be private, so that is replaced with the host through which the
 * user connected. A name without a DNS record is shown as a curl command. A private URL keeps the cluster
 * address, because it may not answer at the user's host.
 */
export function addressLines(
  { urls, privateUrls, nodeHost, unregisteredDomain }: Pick<
    RolloutOutcome,
    "urls" | "privateUrls" | "nodeHost" | "unregisteredDomain"
  >,
  { api, io }: { api: Pick<Api, "address">; io: Pick<Io, "env"> },
): string[] {
  const [, scheme, apiHost] = ADDRESS.exec(api.address.replace(/(?<=^ssh:\/\/).*@/, ""))!;
  const isOnNode = scheme === "" && isOwnMachine(apiHost);
  // The third word of SSH_CONNECTION is the server's address.
  const sshServer = io.env("SSH_CONNECTION")?.split(" ").at(2)?.replace(/.*:.*/, "[$&]");
  // Do not show an ssh host name without a dot in the addresses. It may be an alias from the ssh
  // configuration, which a browser cannot resolve.
  const remoteHost = scheme === "" || apiHost.includes(".") ? apiHost : undefined;
  const host = (isOnNode ? sshServer : remoteHost) ?? nodeHost;
  return urls.map((url) => {
    const [, scheme, name, rest] = ADDRESS.exec(url)!;
    if (name === nodeHost) return `${scheme}${host}${rest}`;
    if (isOwnMachine(name)) return `${url} (only on a node)`;
    const isUnregistered = unregisteredDomain !== "" && name.endsWith(`.${unregisteredDomain}`);
    const isPrivate = privateUrls.includes(url);
    const via = isPrivate ? nodeHost : host;
    const line = isUnregistered ? commandLine`curl --connect-to ::${via}: ${url}` : url;
    return isPrivate ? `${line}  # for clients on a node or in a private network` : line;
  });
}

function isOwnMachine(host: string): boolean {
  return !host.endsWith(".localhost") && isLoopback(host.replace(/^\[|\]$/g, ""));
}
