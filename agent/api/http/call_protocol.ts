// The protocol with which the dashboard makes a call over a WebSocket. A browser opens at most six HTTP/1.1
// connections to a host for all its windows together, but WebSockets do not count towards that limit. So each
// call that lasts has its own WebSocket.
//
// The browser sends a CallOpening as JSON. The agent sends a ResponseHead as JSON, then the body of the Connect
// response in binary messages, and closes the socket.
//
// An action is a call that continues when its socket closes. The agent keeps its response, which any number of
// sockets can read.

/** Path of the WebSockets on the HTTP port. */
export const CALL_PATH = "/call";

/** First message of a socket. It has a request, the id of an action, or both. */
export interface CallOpening {
  sessionKey: string;
  /** The call to make. Absent if the socket only reads the response of an earlier action. */
  request?: {
    path: string;
    contentType: string;
    /** Body of the Connect request, in base64. */
    body: string;
  };
  action?: {
    /** A random id that the browser has chosen. */
    id: string;
    /** Number of messages of the response that the browser already has. */
    received: number;
  };
}

export interface ResponseHead {
  status: number;
  headers: Record<string, string>;
}

/** Close code after a complete response. */
export const COMPLETE = 1000;
/** Close code if the agent does not have the rest of the response, and never will. */
export const RESPONSE_LOST = 4000;
/** Close code if the opening is malformed, or the client may not read the action at present. */
export const REFUSED = 4001;

/**
 * The browser sends an empty message whenever it has consumed this many bytes of the body. The agent waits for
 * these acknowledgements, because a browser would buffer messages without limit.
 */
export const ACKNOWLEDGED_BYTES = 256 << 10;
