import type { ComponentProps } from "react";
import { Icon, type IconName } from "./icon";

const STYLES = {
  solid: "bg-solid text-on-solid hover:brightness-110 border-transparent",
  plain: "bg-panel text-text border-edge/55 shadow-xs hover:bg-raised",
  quiet: "bg-transparent text-muted border-transparent hover:bg-raised hover:text-text",
  link: "bg-transparent text-accent border-transparent hover:underline max-h-6",
  danger: "bg-bad-solid text-on-solid hover:brightness-110 border-transparent",
} as const;

interface ButtonProps extends ComponentProps<"button"> {
  variant?: keyof typeof STYLES;
  icon?: IconName;
}

export function Button({ variant = "plain", icon, className = "", children, ...rest }: ButtonProps) {
  return (
    <button
      type="button"
      className={`inline-flex h-8 shrink-0 items-center gap-1.5 rounded-md border px-2.5 font-medium whitespace-nowrap transition-colors disabled:opacity-55 aria-disabled:opacity-55 touch:min-h-10 touch:min-w-10 touch:justify-center ${STYLES[variant]} ${className}`}
      {...rest}
    >
      {icon && <Icon name={icon} className="-ml-0.5" />}
      {children}
    </button>
  );
}

interface IconButtonProps extends ComponentProps<"button"> {
  icon: IconName;
  /** The accessible name and the tooltip. */
  label: string;
}

export function IconButton({ icon, label, className = "", ...rest }: IconButtonProps) {
  return (
    <button
      type="button"
      aria-label={label}
      title={label}
      className={`inline-flex size-6.5 shrink-0 items-center justify-center rounded-md text-muted transition-colors hover:bg-raised hover:text-text disabled:opacity-50 touch:min-h-10 touch:min-w-10 ${className}`}
      {...rest}
    >
      <Icon name={icon} />
    </button>
  );
}
