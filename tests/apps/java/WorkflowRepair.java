// Workflows with bugs that the new version has fixed, for `tests/it/repairs.rs`, which describes the cases.

import io.dapr.durabletask.Task;
import io.dapr.durabletask.TaskFailedException;
import io.dapr.workflows.Workflow;
import io.dapr.workflows.WorkflowActivity;
import io.dapr.workflows.WorkflowActivityContext;
import io.dapr.workflows.WorkflowContext;
import io.dapr.workflows.WorkflowStub;
import io.dapr.workflows.WorkflowTaskOptions;
import io.dapr.workflows.WorkflowTaskRetryPolicy;
import io.dapr.workflows.runtime.WorkflowRuntimeBuilder;
import java.time.Duration;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;

public class WorkflowRepair {
  static final boolean IS_OLD = "old".equals(System.getenv("VERSION"));
  static final Set<String> TRIED = ConcurrentHashMap.newKeySet();

  public static class Work implements WorkflowActivity {
    @Override
    public Object run(WorkflowActivityContext ctx) {
      String step = ctx.getInput(String.class);
      System.out.println("ran " + step + " " + ctx.getTaskExecutionId());
      boolean isFirst = TRIED.add(step);
      if (IS_OLD && step.endsWith("/mail") || isFirst && step.endsWith("/flaky")) {
        throw new IllegalStateException(step + " is down");
      }
      return "done";
    }
  }

  static Task<String> step(WorkflowContext ctx, String name) {
    return ctx.callActivity("work", ctx.getInstanceId() + "/" + name, String.class);
  }

  static Task<String> thrice(WorkflowContext ctx, String name) {
    var policy = WorkflowTaskRetryPolicy.newBuilder().setMaxNumberOfAttempts(3);
    var options = new WorkflowTaskOptions(policy.setFirstRetryInterval(Duration.ofMillis(10)).build());
    return ctx.callActivity("work", ctx.getInstanceId() + "/" + name, options, String.class);
  }

  public static class Order implements Workflow {
    @Override
    public WorkflowStub create() {
      return ctx -> {
        String kind = ctx.getInput(String.class);
        if (IS_OLD && kind.equals("start")) {
          throw new IllegalStateException("currency");
        }
        step(ctx, "charge").await();
        if (IS_OLD && kind.equals("code")) {
          throw new IllegalStateException("currency");
        }
        String result = "done";
        if (kind.equals("step")) {
          result = step(ctx, "mail").await();
        } else if (kind.equals("fan-out")) {
          ctx.allOf(List.of(thrice(ctx, "mail"), thrice(ctx, "flaky"))).await();
        } else if (kind.equals("child")) {
          result = ctx.callChildWorkflow("order", "step", ctx.getInstanceId() + "-child", String.class).await();
        } else if (kind.equals("compensates")) {
          try {
            step(ctx, "mail").await();
          } catch (TaskFailedException failed) {
            step(ctx, "refund").await();
            throw failed;
          }
        }
        ctx.waitForExternalEvent("packed").await();
        ctx.complete(result);
      };
    }
  }

  public static class Patient extends Order {}

  public static void main(String[] arguments) {
    new WorkflowRuntimeBuilder()
        .registerWorkflow("order", Order.class)
        .registerWorkflow("patient", Patient.class)
        .registerActivity("work", Work.class)
        .build()
        .start();
  }
}
