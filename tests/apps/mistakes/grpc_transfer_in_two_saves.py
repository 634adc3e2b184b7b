"""A transfer debits and credits with one request each. The app uses Dapr's SDK over gRPC."""

from plumbing import CORRECTED, call, commit, expect, get, main, upsert


def serve():
    from concurrent.futures import ThreadPoolExecutor

    import grpc
    from dapr.clients import DaprClient
    from dapr.clients.grpc._request import TransactionalStateOperation
    from dapr.proto import appcallback_service_v1, common_v1

    client = DaprClient()

    class Transfers(appcallback_service_v1.AppCallbackServicer):
        def OnInvoke(self, request, context):
            ada, bob = (int(client.get_state("statestore", name).data) for name in ("ada", "bob"))
            balances = {"ada": str(ada - 30), "bob": str(bob + 30)}
            if CORRECTED:
                operations = [
                    TransactionalStateOperation(name, value) for name, value in balances.items()
                ]
                client.execute_state_transaction("statestore", operations)
            else:
                for name, value in balances.items():
                    client.save_state("statestore", name, value)
            return common_v1.InvokeResponse()

    app = grpc.server(ThreadPoolExecutor())
    appcallback_service_v1.add_AppCallbackServicer_to_server(Transfers(), app)
    app.add_insecure_port("127.0.0.1:0")
    app.start()
    app.wait_for_termination()


def scenario():
    commit(upsert("ada", 100), upsert("bob", 0))
    call("shop", "transfer", {})


def check():
    total = get("ada") + get("bob")
    expect(total == 100, f"the accounts have {total}")


main(serve, scenario, check)
