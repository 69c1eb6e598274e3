package quorate

import (
	"context"
	"log/slog"
	"maps"
	"slices"

	"go.uber.org/zap/zapcore"
)

// zapBridge forwards the log entries of etcd's packages, which use zap, to the configured logger.
type zapBridge struct{ logger *slog.Logger }

func slogLevel(level zapcore.Level) slog.Level {
	switch {
	case level <= zapcore.DebugLevel:
		return slog.LevelDebug
	case level == zapcore.InfoLevel:
		return slog.LevelInfo
	case level == zapcore.WarnLevel:
		return slog.LevelWarn
	default:
		return slog.LevelError
	}
}

func slogArguments(fields []zapcore.Field) (arguments []any) {
	encoder := zapcore.NewMapObjectEncoder()
	for _, field := range fields {
		field.AddTo(encoder)
	}
	for _, name := range slices.Sorted(maps.Keys(encoder.Fields)) {
		arguments = append(arguments, name, encoder.Fields[name])
	}
	return arguments
}

func (b zapBridge) Enabled(level zapcore.Level) bool {
	return b.logger.Enabled(context.Background(), slogLevel(level))
}

func (b zapBridge) With(fields []zapcore.Field) zapcore.Core {
	return zapBridge{b.logger.With(slogArguments(fields)...)}
}

func (b zapBridge) Check(entry zapcore.Entry, checked *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if b.Enabled(entry.Level) {
		return checked.AddCore(entry, b)
	}
	return checked
}

func (b zapBridge) Write(entry zapcore.Entry, fields []zapcore.Field) error {
	b.logger.Log(context.Background(), slogLevel(entry.Level), entry.Message, slogArguments(fields)...)
	return nil
}

func (zapBridge) Sync() error { return nil }
