/** Pages that stand in for a moment or a page that cannot be shown. */
import { Button } from "../../kit/button";
import { Empty } from "../../kit/panel";
import { ProblemBox } from "../../kit/problem";
import { backToNow } from "./state";

const BackToNow = () => (
  <div>
    <Button variant="solid" onClick={backToNow}>
      Back to now
    </Button>
  </div>
);

export function MomentFailed({ error, onRetry }: { error: unknown; onRetry: () => void }) {
  return (
    <Empty alone title="This moment cannot be shown">
      <ProblemBox {...{ error, onRetry }} />
      <BackToNow />
    </Empty>
  );
}

export function NoPast() {
  return (
    <Empty alone title="The cluster status has no history">
      <p className="text-muted">
        The event log does not record the leader, replication or the health of controllers. The Events page shows when
        controllers joined and left.
      </p>
      <BackToNow />
    </Empty>
  );
}
