"""A help desk with FastAPI: customers with a unique address, pages of the newest tickets, and a mail outbox.

    kvstore local up
    pip install fastapi uvicorn
    uvicorn --app-dir docs/examples help_desk:app   # the service, in as many processes as you like
    python docs/examples/help_desk.py               # the mailer

The caller chooses the ids. So it can repeat every request after the status 503, whether the first took effect or not.
"""

import logging
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from typing import Annotated, Literal

from fastapi import FastAPI, HTTPException, Path, Query, Request
from fastapi.concurrency import run_in_threadpool
from fastapi.responses import JSONResponse
from pydantic import AfterValidator, BaseModel, Field

import kvstore
from kvstore import codecs, errors

Id = Annotated[str, Path(max_length=64)]
Status = Literal["open", "closed"]


class Customer(BaseModel):
    email: Annotated[str, Field(max_length=254), AfterValidator(str.lower)]


class Question(BaseModel):
    email: str
    subject: Annotated[str, Field(max_length=200)]


class Ticket(BaseModel):
    email: str
    subject: str
    opened: datetime
    status: Status = "open"


class TicketPage(BaseModel):
    tickets: dict[str, Ticket]
    next: str | None
    """The `after` of the next page; None on the last."""


class Mail(BaseModel):
    to: str
    text: str


MAIL = codecs.typed_json(Mail)
db = kvstore.Client()
customers = db.documents("customers/", Customer)
tickets = db.documents("tickets/", Ticket)
outbox = db.space("outbox/", codec=MAIL)


def create_indexes() -> None:
    customers.create_index("email", unique=True)
    tickets.create_index("-opened")
    tickets.create_index(("status", "-opened"))


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    await run_in_threadpool(create_indexes)
    yield


app = FastAPI(lifespan=lifespan)


@app.exception_handler(errors.KvError)
def report_error(request: Request, error: errors.KvError) -> JSONResponse:
    if isinstance(error, errors.DuplicateValue):
        return JSONResponse({"detail": "another customer has this address"}, 409)
    logging.warning("%s failed: %s", request.url.path, error)
    return JSONResponse({"detail": "try again"}, 503)


@app.put("/customers/{customer_id}")
def register(customer_id: Id, customer: Customer) -> Customer:
    customers.put(customer_id, customer)
    return customer


@app.put("/tickets/{ticket_id}")
def open_ticket(ticket_id: Id, question: Question) -> Ticket:
    def work(tx: kvstore.Transaction[bytes]) -> Ticket:
        askers = tx.documents("customers/", Customer).find(email=question.email)
        if not askers:
            raise HTTPException(404, "no customer has this address")
        (asker,) = askers.values()

        ticket = Ticket(email=asker.email, subject=question.subject, opened=datetime.now(UTC))
        try:
            tx.documents("tickets/", Ticket).put(ticket_id, ticket, if_absent=True)
        except errors.PreconditionFailed as error:
            existing: Ticket = error.current.value
            if (existing.email, existing.subject) != (ticket.email, ticket.subject):
                raise HTTPException(409, "another ticket has this id") from None
            return existing  # the request was repeated

        queue_mail(tx, f"{ticket_id}/opened", Mail(to=ticket.email, text=f"We have received: {ticket.subject}"))
        return ticket

    return db.run_transaction(work)


@app.post("/tickets/{ticket_id}/close")
def close_ticket(ticket_id: Id) -> Ticket:
    def work(tx: kvstore.Transaction[bytes]) -> Ticket:
        ticket = tx.documents("tickets/", Ticket).get(ticket_id)
        if ticket is None:
            raise HTTPException(404, "there is no such ticket")

        if ticket.status == "open":
            ticket.status = "closed"
            tx.documents("tickets/", Ticket).put(ticket_id, ticket)
            queue_mail(tx, f"{ticket_id}/closed", Mail(to=ticket.email, text=f"We have solved: {ticket.subject}"))
        return ticket

    return db.run_transaction(work)


@app.get("/tickets")
def list_tickets(
    status: Status | None = None, after: str | None = None, limit: Annotated[int, Query(ge=1, le=100)] = 20
) -> TicketPage:
    """List the tickets, the newest first."""
    try:
        page = tickets.page({"status": status} if status else None, order_by="-opened", after=after, limit=limit)
    except errors.InvalidRequest:
        raise HTTPException(400, "after must be the `next` of a page") from None
    return TicketPage(tickets={key.decode(): ticket for key, ticket in page.items()}, next=page.cursor)


def queue_mail(tx: kvstore.Transaction[bytes], name: str, mail: Mail) -> None:
    """Write a mail in the transaction of its ticket, so that neither exists without the other."""
    tx.space("outbox/", codec=MAIL).put(name, mail)


def send_mails(send: Callable[[str, Mail], None], should_stop: Callable[[], bool] = lambda: False) -> None:
    """Send each mail at least once. A mail service can recognize a repeated one by its name."""
    while not should_stop():
        try:
            with outbox.watch(group="help-desk", snapshot=True, progress=1) as events:
                for event in events:
                    if event.value is not None:
                        send(event.key.decode(), event.value)
                        outbox.delete(event.key)
                    if should_stop():
                        events.confirm()
                        return
        except errors.KvError as error:  # the group continues at the event that has failed
            logging.warning("the mailer begins again: %s", error)
            time.sleep(1)


if __name__ == "__main__":
    send_mails(lambda name, mail: print(f"to {mail.to}: {mail.text}", flush=True))
