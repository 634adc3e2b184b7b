"""An account that cannot be read is taken for a new one."""

from plumbing import (
    CORRECTED,
    commit,
    expect,
    get,
    main,
    order_once,
    save,
    server,
    upsert,
)


def orders(event):
    try:
        balance = get("balance")
    except OSError:
        if CORRECTED:
            raise
        balance = 0
    commit(upsert("balance", balance - event["data"]["cents"]), inbox_id=event["id"])


def scenario():
    save("balance", 5000)
    order_once()


main(
    server(topics=[orders]),
    scenario,
    lambda: expect(get("balance") == 3010, f"the balance is {get('balance')}"),
)
