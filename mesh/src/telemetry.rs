//! What a board measures about itself and its services.

mod views;

pub use self::views::{BoardTelemetry, InstanceTelemetry, Readings, Telemetry, TelemetryHistory};
