import { useState } from "react";
import { textDecode } from "../lib/text";

/** The controller's limit for a request. */
const FILE_BYTES_MAX = 8 << 20;

interface FileProps {
  label: string;
  /** What to do about a file that is too large. */
  remedy: string;
  /** Gets an empty text if the chosen file cannot be used. */
  onRead: (text: string) => void;
}

/** Reads a text file in the browser. */
export function FileField({ label, remedy, onRead }: FileProps) {
  const [error, setError] = useState("");
  const read = (file: File | undefined) => {
    setError("");
    onRead("");
    if (!file) return;
    if (file.size === 0) return setError(`${file.name} is empty.`);
    if (file.size > FILE_BYTES_MAX) return setError(`${file.name} is larger than 8 MiB. ${remedy}`);

    file.arrayBuffer().then(
      (buffer) => onRead(textDecode(new Uint8Array(buffer))),
      () => setError(`${file.name} cannot be read.`),
    );
  };
  return (
    <label className="grid grid-cols-1 gap-1">
      <span className="font-medium">{label}</span>
      <input
        type="file"
        className="text-muted file:mr-3 file:rounded-md file:border file:border-edge file:px-2.5 file:py-1 file:text-text"
        // Without this, choosing a corrected file of the same name would not read it again.
        onClick={({ currentTarget }) => {
          currentTarget.value = "";
        }}
        onChange={(event) => read(event.target.files?.[0])}
      />
      {error && (
        <span role="alert" className="text-xs text-bad">
          {error}
        </span>
      )}
    </label>
  );
}
