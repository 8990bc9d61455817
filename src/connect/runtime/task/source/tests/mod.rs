mod rejected;
mod simulation;
