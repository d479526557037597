"""Moves money between two accounts in read-atomic transactions, and checks that their sum is constant.

Start `anabranch read-atomic`, then run `python3 transfer.py [URL]`.
"""

import sys

from anabranch.read_atomic import Store, Transaction


def balance(transaction: Transaction, account: str) -> int:
    """An account that was never written holds 100."""
    value = transaction.get(account)
    return 100 if value is None else int(value)


def main() -> None:
    store = Store(sys.argv[1]) if len(sys.argv) > 1 else Store()
    for _ in range(5):
        for attempt in store.attempts():
            with attempt as transaction:
                alice, bob = balance(transaction, "alice"), balance(transaction, "bob")
                transaction.put("alice", b"%d" % (alice - 10))
                transaction.put("bob", b"%d" % (bob + 10))
        for attempt in store.attempts():
            with attempt as transaction:
                total = balance(transaction, "alice") + balance(transaction, "bob")
        if total != 200:
            sys.exit(f"fractured read: the sum is {total}, not 200")
    print("the sum was 200 after each of 5 transfers")


if __name__ == "__main__":
    main()
