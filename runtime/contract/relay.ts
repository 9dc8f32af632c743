/**
 * The protocol between the node's proxy and the relay in a sandbox's helper. Running helpers rely on it.
 *
 * The proxy sends the greeting and five digits with the port. The relay sends the answer and a {@linkcode RelayStatus},
 * and then copies the bytes of that port. The greeting keeps the sandbox's neighbors out. The answer keeps a request
 * from a container that has inherited the sandbox's address.
 */

/** It is above the ephemeral ports, so that no outgoing connection of the sandbox has taken it. */
export const RELAY_PORT = 61_983;
/** Length of a greeting and of an answer, in hexadecimal digits. */
export const RELAY_KEY_LENGTH = 32;
export const RelayStatus = { open: "+", closed: "-" } as const;

export interface RelayKeys {
  greeting: string;
  answer: string;
}
