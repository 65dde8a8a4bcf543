/** The approval of a new machine, on its page. */

import { useMutation } from "@tanstack/react-query";
import { call } from "../../api/call";
import type { Node } from "../../api/types";
import * as api from "../../gen/api";
import { Button } from "../../kit/button";
import { dialogOpen } from "../../kit/open";
import { ProblemBox } from "../../kit/problem";
import { nodeParams, useNodesRefresh } from "./api";
import { NodeDeleteDialog } from "./delete";
import { NodeStatusDialog } from "./edit";

/** Stays in view below the machine's details, which are the basis of the decision. */
export function ApprovalBar({ node, mayDelete }: { node: Node; mayDelete: boolean }) {
  const refresh = useNodesRefresh();
  const approval = useMutation({
    mutationFn: () => call(api.nodeApprove, nodeParams(node)),
    onSuccess: () => refresh(node),
  });
  const reject = () =>
    dialogOpen((close) =>
      mayDelete ? (
        <NodeDeleteDialog node={node} onClose={close} />
      ) : (
        <NodeStatusDialog node={node} enable={false} onClose={close} />
      ),
    );
  const wide = "justify-center phone:flex-1";
  return (
    <div className="grid shrink-0 gap-2 border-t bg-ground gutter py-3">
      <ProblemBox error={approval.error} />
      <div className="flex gap-2">
        <Button className={wide} onClick={reject}>
          Reject…
        </Button>
        <Button
          variant="solid"
          icon="check"
          className={wide}
          aria-disabled={approval.isPending}
          onClick={() => approval.isPending || approval.mutate()}
        >
          Approve
        </Button>
      </div>
    </div>
  );
}
