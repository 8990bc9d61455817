export * from "./chart";
export * from "./dialog";
export * from "./feedback";
export * from "./form";
export * from "./icon";
export * from "./layout";
export * from "./range";
export * from "./table";
