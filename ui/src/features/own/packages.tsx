/** Links to the agent's packages that this controller serves. */
import { useQuery } from "@tanstack/react-query";
import { Button } from "../../kit/button";
import { ProblemBox } from "../../kit/problem";

const FORMATS = [
  { suffix: "deb", systems: "Debian, Ubuntu", command: "sudo dpkg -i" },
  { suffix: "rpm", systems: "Fedora", command: "sudo rpm -U --nosignature" },
];

const PACKAGES = FORMATS.flatMap((format) =>
  ["x86_64", "aarch64"].map((architecture) => ({ ...format, name: `cvlan.${architecture}.${format.suffix}` })),
);

/** A controller has no packages unless it was installed from one, and it may lack an architecture. */
async function packagesRead() {
  const responses = await Promise.all(PACKAGES.map(({ name }) => fetch(`/install/${name}`, { method: "HEAD" })));
  return PACKAGES.filter((_, at) => responses[at]?.ok);
}

export function Packages() {
  const { data, error, refetch } = useQuery({ queryKey: ["packages"], queryFn: packagesRead, enabled: false });
  return (
    <div className="grid justify-items-start gap-2" aria-live="polite">
      <Button icon="save" onClick={() => void refetch()}>
        Get the package
      </Button>
      <ProblemBox error={error} />
      {data?.length === 0 && <p>This controller serves no packages. Ask an administrator for one.</p>}
      {data?.map(({ name, systems, command }) => (
        <p key={name} className="wrap-anywhere">
          {systems}: download{" "}
          <a href={`/install/${name}`} download className="text-accent underline">
            {name}
          </a>
          , then run{" "}
          <code className="mono">
            {command} {name}
          </code>
        </p>
      ))}
    </div>
  );
}
