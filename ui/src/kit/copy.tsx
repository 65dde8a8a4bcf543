import { type ReactNode, useEffect, useRef, useState } from "react";
import { Button, IconButton } from "./button";

const SHOWN_MS = 1_600;

/** Shows a brief confirmation. Selects the text if the clipboard is unavailable. */
function useCopy() {
  const [copied, setCopied] = useState(false);
  const timer = useRef<ReturnType<typeof setTimeout>>(undefined);
  useEffect(() => () => clearTimeout(timer.current), []);
  const copy = (text: string, source?: HTMLElement | null) => {
    const done = () => {
      setCopied(true);
      clearTimeout(timer.current);
      timer.current = setTimeout(() => setCopied(false), SHOWN_MS);
    };
    const select = () => {
      if (source) getSelection()?.selectAllChildren(source);
    };
    if (navigator.clipboard) navigator.clipboard.writeText(text).then(done, select);
    else select();
  };
  return { copied, copy };
}

export function CopyIcon({ text, label }: { text: string; label: string }) {
  const { copied, copy } = useCopy();
  return (
    <IconButton
      icon={copied ? "check" : "copy"}
      label={copied ? "Copied" : label}
      className={`-my-1 size-6 ${copied ? "text-ok" : ""}`}
      onClick={(event) => {
        event.stopPropagation();
        copy(text);
      }}
    />
  );
}

export const Copyable = ({ text, what }: { text: string; what: string }) => (
  <span className="flex min-w-0 items-center gap-1">
    <span className="mono wrap-anywhere">{text}</span>
    <CopyIcon text={text} label={`Copy ${what}`} />
  </span>
);

interface TextBlockProps {
  text: string;
  label: string;
  tall?: boolean;
  /** A formatted rendering of `text`. */
  children?: ReactNode;
}

export function TextBlock({ text, label, tall = false, children = text }: TextBlockProps) {
  const { copied, copy } = useCopy();
  const block = useRef<HTMLElement>(null);
  return (
    <div className="relative rounded-lg border bg-ground">
      <pre
        // biome-ignore lint/a11y/noNoninteractiveTabindex: the keyboard scrolls a long text
        tabIndex={0}
        className={`overflow-auto py-2.5 pr-22 pl-3 wrap-anywhere whitespace-pre-wrap text-xs touch:min-h-13 phone:pt-13 phone:pr-3 ${tall ? "max-h-56" : "max-h-40"}`}
      >
        <code ref={block} className="font-mono">
          {children}
        </code>
      </pre>
      <Button
        icon={copied ? "check" : "copy"}
        className="absolute top-1 right-1 text-xs"
        aria-label={label}
        onClick={() => copy(text, block.current)}
      >
        {copied ? "Copied" : "Copy"}
      </Button>
    </div>
  );
}

export function Commands({ lines, label, tall }: { lines: readonly string[]; label: string; tall?: boolean }) {
  return (
    <TextBlock text={lines.join("\n")} label={label} tall={tall}>
      {lines.map((line) => (
        <span key={line} className="block">
          <span className="text-muted select-none">$ </span>
          {line}
        </span>
      ))}
    </TextBlock>
  );
}
