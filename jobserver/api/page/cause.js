// Finds the exception that caused an error. Spark wraps the exception of a task in its own message and stack traces.

const TRACEBACK = "Traceback (most recent call last):";
const EXCEPTION = /^([\p{L}_][\p{L}\d_.$<>]*)(?:: ?(.*))?$/su;
const JAVA_FRAME = /^\s+(?:at \S+\(|\.\.\. \d+ more)/;
const JAVA_HEADER = /^(?:Caused by)?: /;

/** Returns { kind, message } of the innermost exception, or null if the message does not wrap another one. */
export function causeOf({ message, trace }) {
  const lines = message.split("\n");
  const wrapsJava = lines.some((line) => JAVA_FRAME.test(line));
  return pythonCause(lines) ?? (wrapsJava ? (javaCause(lines) ?? javaCause((trace ?? "").split("\n"))) : null);
}

/** A Python traceback ends with its exception, on the first line that is not indented. */
function pythonCause(lines) {
  const start = lines.findLastIndex((line) => line.endsWith(TRACEBACK));
  const end = lines.findIndex((line, at) => at > start && /^\S/.test(line));
  return start < 0 || end < 0 ? null : exceptionOf(lines.slice(end));
}

/** The last "Caused by" of a Java stack trace is the innermost exception. Py4J starts the outermost one with a colon. */
function javaCause(lines) {
  const start = lines.findLastIndex((line) => JAVA_HEADER.test(line));
  return start < 0 ? null : exceptionOf(lines.slice(start));
}

function exceptionOf(lines) {
  const end = lines.findIndex((line) => JAVA_FRAME.test(line));
  const text = (end < 0 ? lines : lines.slice(0, end)).join("\n");
  const found = EXCEPTION.exec(text.replace(JAVA_HEADER, "").trim());
  return found && { kind: found[1], message: found[2] ?? "" };
}
