// Turns the files and folders that a user has chosen or dropped into one upload: { name, body }.

const encoded = (text) => new TextEncoder().encode(text);

/** Returns { path, file } for each dropped file, including those inside folders. Call it during the drop event. */
export async function droppedFiles({ items, files }) {
  const entries = [...items].map((item) => item.webkitGetAsEntry()).filter(Boolean);
  return entries.length ? (await Promise.all(entries.map(filesIn))).flat() : pickedFiles(files);
}

export const pickedFiles = (files) => [...files].map((file) => ({ path: file.webkitRelativePath || file.name, file }));

async function filesIn(entry) {
  if (entry.isFile) return [{ path: entry.fullPath.slice(1), file: await new Promise((...ends) => entry.file(...ends)) }];
  const [reader, children] = [entry.createReader(), []];
  for (let batch; (batch = await new Promise((...ends) => reader.readEntries(...ends))).length; ) children.push(...batch);
  return (await Promise.all(children.map(filesIn))).flat();
}

/** Several files become a tar archive, which is named after their folder or the common start of their names. */
export function uploadOf(files) {
  if (files.length === 1 && !files[0].path.includes("/")) return { name: files[0].path, body: files[0].file };
  const [first, ...others] = files.map(({ path }) => path.split("/")[0]);
  const differs = first.split("").findIndex((character, at) => others.some((other) => other[at] !== character));
  const name = differs < 0 ? first : first.slice(0, differs).replace(/[^\p{L}]+$/u, "");
  // An entry of type L holds the path of the next file, which may have any length.
  const parts = files.flatMap(({ path, file }) => [...tarEntry(new Blob([path]), "L"), ...tarEntry(file, "0")]);
  return { name: `${name || "data"}.tar`, body: new Blob([...parts, new Uint8Array(1024)]) };
}

function tarEntry(content, type) {
  const header = new Uint8Array(512);
  const fields = { 0: "file", 124: content.size.toString(8).padStart(11, "0"), 148: " ".repeat(8), 156: type, 257: "ustar  " };
  for (const [offset, text] of Object.entries(fields)) header.set(encoded(text), offset);
  header.set(encoded(`${header.reduce((sum, byte) => sum + byte, 0).toString(8).padStart(6, "0")}\0`), 148); // the checksum
  return [header, content, new Uint8Array((512 - (content.size % 512)) % 512)];
}
