"""Turns the failure of one attempt into a typed error.

Members send a reason and an outcome in trailers. The tables of texts are only for peers that cannot: etcd, some
proxies, gRPC itself, and etcd's watch protocol. No other module reads the text of an error.
"""

from grpc import StatusCode as Code

from ._error_table import ERRORS_BY_TEXT, WATCH_CANCELLATIONS
from ._errors import ERROR_CLASSES, Outcome, QuorateError, Reason, RpcFailure, UnknownOutcomeError

# The errors that only grpcio produces, in the form of ERRORS_BY_TEXT. They take precedence.
_GRPCIO_ERRORS = [
    # gRPC did not send the call.
    (Code.UNAVAILABLE, "failed to connect to all addresses", Reason.UNAVAILABLE, Outcome.NOT_APPLIED),
    # A proxy reset the stream, for example because it was idle.
    (Code.UNKNOWN, "Stream removed", Reason.UNAVAILABLE, Outcome.UNKNOWN),
]


def classify(failure: RpcFailure | QuorateError) -> QuorateError:
    if isinstance(failure, QuorateError):
        return failure
    trailers = failure.trailers.items()
    details = {name.removeprefix("quorate-"): value for name, value in trailers if name.startswith("quorate-")}
    if "reason" in details:
        outcome = Outcome.__members__.get(details.pop("outcome", ""), Outcome.UNKNOWN)
        reason = Reason.__members__.get(details.pop("reason"), Reason.OTHER)
        message = f"{failure.message}: {details['hint']}" if "hint" in details else failure.message
        return ERROR_CLASSES[outcome](reason, message, details)
    for code, text, reason, outcome in _GRPCIO_ERRORS + ERRORS_BY_TEXT:
        if failure.code is code and text in failure.message:
            return ERROR_CLASSES[outcome](reason, failure.message, details)
    return UnknownOutcomeError(Reason.OTHER, failure.message)


def watch_cancellation(cancel_reason: str) -> Reason:
    return next((reason for text, reason in WATCH_CANCELLATIONS if text in cancel_reason), Reason.OTHER)
