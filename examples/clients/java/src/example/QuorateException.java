package example;

/** A failed call. docs/reference/errors.md lists the reasons. */
public final class QuorateException extends Exception {
    private static final long serialVersionUID = 1;

    /** Whether a failed write took effect. Repeat it only after NOT_APPLIED. */
    public enum Outcome { APPLIED, NOT_APPLIED, UNKNOWN }

    public final String reason;
    public final Outcome outcome;

    QuorateException(String reason, Outcome outcome, Throwable cause) {
        super(reason + " (" + outcome + "): " + cause.getMessage(), cause);
        this.reason = reason;
        this.outcome = outcome;
    }
}
