mod servers;
mod simulation;
