/** How a user points the Tailscale app of each operating system at this cluster. */

import { useState } from "react";
import { Commands, TextBlock } from "../../kit/copy";
import { Select } from "../../kit/field";
import { shellWord } from "../../lib/format";
import { ownSystem, type System } from "./system";

interface Steps {
  step: string;
  /** The program that takes the server's URL. Without one, the user enters it in the app. */
  program?: string;
}

const STEPS = {
  Windows: { step: "Run this command in PowerShell:", program: "tailscale" },
  macOS: {
    step: "Hold Option and click the app's icon in the menu bar. Choose Debug, Custom Login Server, Add Account, and enter:",
  },
  iOS: {
    step: "Tap the account icon, then Log in. In the menu there, choose “Use custom coordination server”, and enter:",
  },
  Android: { step: "Open Settings, then Accounts. In the menu there, choose “Use an alternate server”, and enter:" },
  Linux: { step: "Run this command:", program: "sudo tailscale" },
} satisfies Record<System, Steps>;

const SYSTEMS = Object.keys(STEPS).map((name) => ({ id: name, name }));

export function AppSteps({ tenant }: { tenant: string }) {
  const [system, setSystem] = useState<System>(ownSystem);
  const { step, program }: Steps = STEPS[system];
  return (
    <>
      <div className="not-phone:w-56">
        <Select label="Operating system" value={system} options={SYSTEMS} onChange={(id) => setSystem(id as System)} />
      </div>
      <ol className="list-decimal space-y-2 pl-5">
        <li>Install the Tailscale app, version 1.80 or later. You need no Tailscale account.</li>
        <li>
          <p className="mb-1">{step}</p>
          {program ? (
            <Commands
              label="Copy the login command"
              lines={[`${program} login --login-server ${shellWord(`${location.origin}/${tenant}`)}`]}
            />
          ) : (
            <TextBlock label="Copy the server URL" text={location.origin} />
          )}
        </li>
        <li>
          Open the link that the app shows, log in to the tenant <bdi className="font-semibold">{tenant}</bdi>, and
          confirm.
        </li>
      </ol>
      <p className="text-xs text-muted">
        This is a preview, tested with the Linux client. CVLAN is not affiliated with Tailscale.
      </p>
    </>
  );
}
