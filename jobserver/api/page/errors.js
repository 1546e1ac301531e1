// Errors of requests and jobs, as their authors would read them.

import { h } from "./dom.js";
import { code } from "./widgets.js";

/** What a server has refused, or what a job has failed with. */
export class Refusal extends Error {
  /** `told`: a sentence, or message, errorClass and stack. */
  constructor(told, status) {
    const message = told.message ?? told;
    const invalid = /^(?:One|Many)\(SparkJobInvalid\((.*)\)\)$/s.exec(message); // the form that old clients expect
    super(invalid ? invalid[1].replaceAll("), SparkJobInvalid(", "\n") : message);
    Object.assign(this, { status, kind: !invalid && told.errorClass !== "UnreadableFile" && told.errorClass, trace: told.stack });
  }

  static of(status, body) {
    try {
      return new Refusal(JSON.parse(body).result, status);
    } catch {
      return new Refusal(body || `The server returned HTTP ${status}.`, status);
    }
  }
}

export function problem({ message, kind, trace }) {
  const own = ownFrames(trace ?? "");
  return h(
    "div.message.bad",
    { role: "alert" },
    kind ? h("strong", kind) : null,
    h(message.includes("\n") ? "pre" : "p", message),
    own ? h("pre.frames", own) : null,
    trace ? h("details", h("summary", "Full stack trace"), code(trace)) : null,
  );
}

/** The frames of a Python traceback that are in uploaded code, without the folder into which the driver has unpacked it. */
function ownFrames(trace) {
  const frames = trace.matchAll(/^ {2}File ".*?\/code\/[0-9a-f]{8,}\/(.*)"(, line .*(?:\n {4}.*)*)/gm);
  return [...frames].map(([, file, rest]) => file + rest).join("\n");
}
