interface TagsProps {
  tags: readonly string[];
  /** Maximum number of visible tags. A tooltip lists the rest. */
  most?: number;
}

const CHIP = "rounded bg-raised px-1.25 text-2xs text-muted";

export function Tags({ tags, most = tags.length }: TagsProps) {
  if (tags.length === 0) return null;
  const more = tags.slice(most);
  return (
    <span
      className={`flex min-w-0 items-center gap-1 ${more.length > 0 ? "" : "flex-wrap"}`}
      title={more.length > 0 ? tags.join(", ") : undefined}
    >
      {tags.slice(0, most).map((tag) => (
        <span key={tag} className={`max-w-full truncate ${CHIP}`}>
          {tag}
        </span>
      ))}
      {more.length > 0 && (
        <span className={`relative z-1 shrink-0 ${CHIP}`}>
          +{more.length}
          <span className="sr-only">: {more.join(", ")}</span>
        </span>
      )}
    </span>
  );
}
