/** QR codes (ISO/IEC 18004), as the outline of their dark parts. */
import { correction, generate } from "lean-qr";
import { toSvgPath } from "lean-qr/extras/svg";

/** lean-qr's code for this error. */
const TOO_LONG = 4;

export interface QrDrawing {
  /** Modules per side. */
  size: number;
  /** An SVG path with one unit per module. */
  path: string;
}

/** Undefined if the text is too long for a QR code: these hold about 2,900 characters. */
export function qrDraw(text: string): QrDrawing | undefined {
  try {
    const code = generate(text, { minCorrectionLevel: correction.L });
    return { size: code.size, path: toSvgPath(code) };
  } catch (error) {
    if ((error as { code?: unknown }).code === TOO_LONG) return undefined;
    throw error;
  }
}
