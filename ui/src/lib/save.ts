/** Safari reads the file only some time after the click. */
const REVOKE_DELAY_MS = 60_000;

/** Uses a blob URL, because the download history would retain a data: URL with its secrets. */
export function blobSave(name: string, content: Blob | string): void {
  const link = document.createElement("a");
  // Android changes the file extension for MIME types that it knows.
  link.href = URL.createObjectURL(new Blob([content], { type: "application/octet-stream" }));
  link.download = name;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), REVOKE_DELAY_MS);
}
