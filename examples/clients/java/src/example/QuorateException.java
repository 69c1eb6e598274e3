package example;

/** A failed call. docs/reference/errors.md lists the reasons. */
public final class QuorateException extends Exception {
    private static final long serialVersionUID = 1;

    /** Whether a failed write took effect. Repeat it only after NOT_APPLIED. */
    public enum Outcome { APPLIED, NOT_APPLIED, UNKNOWN }

    public final String reason;
    public final Outcome outcome;

    QuorateException(String reason, Outcome outcome, Throwable cause) {
        this(reason, outcome, String.valueOf(cause.getMessage()));
        initCause(cause);
    }

    QuorateException(String reason, Outcome outcome, String description) {
        super(reason + " (" + outcome + "): " + description);
        this.reason = reason;
        this.outcome = outcome;
    }
}
