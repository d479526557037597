"""Offers three rooms and two seats, and books three trips: `python3 book.py [URL]`."""

import sys

from anabranch import Client, FinalError


def main() -> None:
    with Client(sys.argv[1]) if len(sys.argv) > 1 else Client() as client:
        client.run("hotel.offer", "rooms", {"Ritz": 3})
        client.run("flight.offer", "seats", {"LH400": 2})
        for guest in ("ada", "bob", "eve"):
            try:
                print(guest, client.run("trip.book", guest, {"hotel": "Ritz", "flight": "LH400"}))
            except FinalError as error:
                print(guest, error)
        print("Ritz", client.run("hotel.report", "report", "Ritz"))


if __name__ == "__main__":
    main()
