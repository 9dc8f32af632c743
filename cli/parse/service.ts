import { parseServiceName } from "../../agent/spec/replica_name.ts";
import { printable } from "../output/printable.ts";
import { parseInteger } from "./values.ts";

/** Maximum number of replicas of a service. */
const MAX_REPLICAS = 1_000;

/** A service and its desired number of replicas. */
export interface ServiceScale {
  application: string;
  service: string;
  replicas: number;
}

/** Parses `APP/SERVICE=N`. */
export function parseServiceScale(text: string): ServiceScale {
  const equals = text.lastIndexOf("=");
  const name = parseServiceName(text.slice(0, Math.max(equals, 0)));
  if (name === undefined || name.slot !== undefined) {
    throw new Error(`"${printable(text)}" is not APP/SERVICE=N`);
  }
  const { application, service } = name;
  return { application, service, replicas: parseInteger(text.slice(equals + 1), 0, MAX_REPLICAS) };
}
